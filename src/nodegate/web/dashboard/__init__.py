"""The dashboard on the admin address: live pages for operators and viewers.

Requests go through `auth` (login, session, headers) to the `pages`, which show what the `hub` reads from the daemon
and call the same functions as the admin API. NiceGUI is loaded on first use."""
