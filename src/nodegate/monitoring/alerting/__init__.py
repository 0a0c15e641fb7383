"""Events, alerts and notification channels. The modules, in the order in which data flows:

- `states` and `signals` describe the gateway, its pools and its nodes after each reconciliation.
- `events` turns each difference from the last reported state into an *event*.
- `rules` matches signals and events, and raises *alerts*. The shipped rules are in `defaults`.
- `evaluation` runs all rules, and yields the *notices* (notifications) to send.
- `sharing` holds back the notices that another gateway of the cluster sends.
- `notices` renders a notice as one document for all channels.
- `outboxes` queues the document for each channel, and `channels` delivers it.

`service` runs all this, and `store` persists it. `condition` derives the problems in `nodegate status` from the same
signals.
"""
