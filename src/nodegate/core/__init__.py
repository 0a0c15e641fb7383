"""Pure decision logic: node health, routing plans, policies, scaling, and the API's documents."""
