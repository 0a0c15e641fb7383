"""Events, alerts and notification channels.

After each reconciliation, `states` and `signals` describe the gateway, its pools and its nodes. A difference from the
last reported state is an *event* (`events`). *Rules* match signals and events (`rules`; shipped ones in `defaults`). An
`evaluation` of all rules yields the firing *alerts*, and the *notices* (notifications) that no peer sends (`sharing`).
A notice is one document for all channels (`notices`), queued for each (`outboxes`, `channels`). `service` runs all this
and `store` persists it. The problems in `nodegate status` come from the same signals (`condition`).
"""
