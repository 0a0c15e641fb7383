"""How long do the host tools and the OpenStack tools take?"""
