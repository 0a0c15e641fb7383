"""The audit log and the policy history of a whole gateway."""

from pathlib import Path
from typing import Any

from support import until
from support.gateway import Gateway, quick_lab


async def test_each_change_is_recorded_once_with_its_actor_and_policies_roll_back(tmp_path: Path) -> None:
    async with quick_lab() as lab, Gateway() as gateway:

        async def cli(*arguments: str, stdin: str = "") -> str:
            done = await gateway.cli(*arguments, stdin=stdin)
            assert done.code == 0, done.err
            return done.out + done.err

        async def changes(actor: str) -> list[dict[str, Any]]:
            return list((await gateway.api("GET", f"/api/v1/events?actor={actor}"))["events"])

        async def is_collected() -> bool:
            return any(each["kind"] == "password-changed" for each in await changes("operator"))

        node = await lab.add("iri")
        await gateway.api("POST", "/api/v1/nodes", {"id": "a", "url": node.url, "kind": "iri"})
        await gateway.until_serving("a")
        await gateway.api("PATCH", "/api/v1/nodes/a", {"weight": 7, "intent": "drain"})
        await gateway.api("POST", "/api/v1/bans", {"client": "203.0.113.5", "reason": "scraping"})
        file, first = tmp_path / "own.toml", 'kind = "iri"\n# mine\n[client]\ndenied = ["192.0.2.0/24"]\n'
        file.write_text(first)
        await cli("policy", "apply", str(file))
        file.write_text('kind = "iri"\n')
        assert "this removed client" in await cli("policy", "apply", str(file))
        await cli("policy", "rollback")
        assert await cli("policy", "export") == first
        assert "active; rollback to revision 2" in await cli("policy", "history")
        await cli("password", "set", stdin="correct horse battery\n")
        await until(is_collected)

        by_token = await changes("token")
        assert [each["kind"] for each in by_token] == ["node-added", "node-changed", "intent", "banned"]
        assert (by_token[1]["data"]["old"], by_token[1]["data"]["new"]) == ({"weight": 100}, {"weight": 7})
        assert (by_token[3]["data"]["reason"], by_token[3]["actor"]["address"]) == ("scraping", "127.0.0.1")
        everything = (await gateway.api("GET", "/api/v1/events"))["events"]
        kinds = [each["kind"] for each in everything]
        assert [kinds.count(kind) for kind in ("intent", "banned", "policy-applied")] == [1, 1, 3]
        assert "horse" not in str(everything)
