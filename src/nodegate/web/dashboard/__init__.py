"""The dashboard on the admin address: live pages for operators and viewers.

Every request first passes the module `auth`, which handles login, sessions and security headers. The modules in `pages`
display the state that `hub` reads from the daemon. They make changes through the admin API's own functions. NiceGUI is
loaded on first use.
"""
