-- A cache file as release 0.4.0 wrote it, with truncated logs for blocks 1 to 9 and a wrong balance at block 7.
BEGIN TRANSACTION;
CREATE TABLE blobs (id INTEGER PRIMARY KEY, value BLOB);
INSERT INTO "blobs" VALUES(1,X'28B52FFD246DBD02005245131A70C76D3D00ADADF6411E7342BFFEEB6969A9F2F37872D5FB6002E77058F815C70D9A0304A45104003E03D1DAD969C8D83ABE93D1E252A5B4AF6BA04C5E4BB2ABD82AA14E7C5DFC3535D39819020080C3C101283B1CD4CB');
INSERT INTO "blobs" VALUES(2,X'28B52FFD2435A901003333316566653536303031383630623538646162376531626236306230343639303038626233383430313335303035632230783122B3792FA3');
CREATE TABLE counts (pool TEXT PRIMARY KEY, hits INTEGER, misses INTEGER);
CREATE TABLE entries (
    id INTEGER PRIMARY KEY, key TEXT UNIQUE, used_at REAL, size INTEGER,
    pool TEXT, identity TEXT, method TEXT, node TEXT, stored_at REAL, request TEXT
);
INSERT INTO "entries" VALUES(1,'331efe56001860b5e457e1688ad9b3342860e67769184b3e0000000000000100000000000009',1.7982982943364276886e+09,437,'main','aaaaaaaaaaaaaaaa','eth_getLogs','one',1.7982982943364276886e+09,'[{"fromblock":"0x1","toblock":"0x9"}]');
INSERT INTO "entries" VALUES(2,'331efe56001860b58dab7e1bb60b0469008bb3840135005c',1.79829829436116695406e+09,418,'main','aaaaaaaaaaaaaaaa','eth_getBalance','one',1.79829829436116695406e+09,'["0xabababababababababababababababababababab","0x7"]');
CREATE TABLE sizes (pool TEXT, method TEXT, entries INTEGER, bytes INTEGER, PRIMARY KEY (pool, method));
INSERT INTO "sizes" VALUES('main','eth_getLogs',1,437);
INSERT INTO "sizes" VALUES('main','eth_getBalance',1,418);
CREATE INDEX by_use ON entries (used_at);
CREATE TRIGGER added AFTER INSERT ON entries BEGIN
    INSERT INTO sizes VALUES (new.pool, new.method, 1, new.size)
        ON CONFLICT (pool, method) DO UPDATE SET entries = entries + 1, bytes = bytes + new.size;
END;
CREATE TRIGGER deleted AFTER DELETE ON entries BEGIN
    DELETE FROM blobs WHERE id = old.id;
    UPDATE sizes SET entries = entries - 1, bytes = bytes - old.size WHERE pool = old.pool AND method = old.method;
END;
COMMIT;
PRAGMA user_version = 1;
