// Subscribes with polkadot.js, and tries a method that controls the node. Usage: polkadot.mjs WEBSOCKET_URL
import { WsProvider } from "@polkadot/rpc-provider";

console.warn = console.error = () => {};
const provider = await new WsProvider(process.argv[2]).isReady;
const { promise: header, resolve } = Promise.withResolvers();
const id = await provider.subscribe("chain_newHead", "chain_subscribeNewHead", [], (_, result) => resolve(result));
const head = (await header).number;
const unsubscribed = await provider.unsubscribe("chain_newHead", "chain_unsubscribeNewHead", id);
const refusal = await provider.send("author_rotateKeys", []).catch((error) => error.code);
console.log(JSON.stringify({ head, unsubscribed, refusal }));
process.exit(0);
