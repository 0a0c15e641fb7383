"""The remote firewall: nodes submit the clients that they block, and all gateways ban them."""
