"""Rotates the key of a pool that this gateway has joined, and gives the pool the new secret."""

from __future__ import annotations

from nodegate.base.text.formats import span
from nodegate.cli.shared import output
from nodegate.cli.shared.client import AdminClient
from nodegate.errors import Unavailable, Unsafe
from nodegate.keys.views.keys import IssuedKey
from nodegate.nodes.joining.key_handover import HANDOVER_GRACE, ask_pool, hand_over
from nodegate.views.models import MembershipRow


def rotate_pool_key(daemon: AdminClient, membership: MembershipRow, grace: float, *, yes: bool) -> IssuedKey:
    """Rotate the key of `membership`, and send the new secret to its pool.

    Raises Unsafe, before any change, if the pool cannot accept the secret and the user does not confirm. Raises
    Unavailable if the handover fails.
    """
    readiness = ask_pool(membership)
    if readiness.obstacle:
        output.note(readiness.obstacle)
        if not yes and not output.is_interactive():
            raise Unsafe("nothing is changed; add --yes to rotate the key nonetheless")
        if not yes:
            output.confirm()
    if readiness.takes_secret:
        grace = grace or HANDOVER_GRACE
    # With `force`, the daemon only rotates the key. It would report a failed handover as a mere warning.
    rotation = {"grace_seconds": grace, "force": True}
    issued = daemon.call(IssuedKey, "POST", "keys", membership.key, "rotate", document=rotation)
    if readiness.takes_secret:
        if problem := hand_over(membership, issued.secret, grace):
            raise Unavailable(problem)
        output.note(f"{membership.page} has the new secret. The old one works for another {span(grace)}.")
    return issued
