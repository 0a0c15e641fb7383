"""The registration portal: owners add their own nodes, confirm their e-mail address, and manage their nodes.

- **registration**: a request to add one node, from the form until the node is removed.
- **grant**: the API key and capacity that an owner's gateway gives the pool with `nodegate join`.
- **link**: a signed URL in a mail; it works once and expires.
- **probation**: the time in which a new node's weight grows with its time in service.
- **outbox**: mails that wait until the mail server accepts them.
- **ban**: an e-mail address, a mail domain or a network that may not register nodes.

The portal is open to the internet. So only public addresses are probed, only signed values are trusted, all output is
escaped, and no response reveals whether an e-mail address is registered."""
