"""Tools for OpenStack test clouds: hosts file entries, Neutron purge, and MAC addresses of virtual bare metal."""
