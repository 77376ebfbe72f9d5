"""A seeded random test of the whole gateway, called a life.

A life starts one gateway or a site of three, performs random actions of clients and operators,
and records in a model what the gateways have promised. Checkers, named after the promises in the
README, compare the gateways with the model. The seed fixes the choices but not the timing.

    __main__.py   the command line; runs each seed in a process of its own
    life.py       one life: its state and main loop
    registry.py   the decorators that add a feature, an action, a hook, a checker or a trouble
    seeds.py      the features that a seed draws, and the choice of seeds for a short run
    model.py      records, partitions and topics as they should be
    delivery.py   MQTT sessions as they should be, and the judge of what subscribers receive
    survey.py     reads what the gateways really hold
    gateways.py   gateway processes, their configuration, CLI and HTTP
    aging.py      builds the data of gateways that have run for a year
    link.py       a TCP link that can be cut
    network.py    the links between gateways, which can stall
    waiting.py    violations, and waiting for conditions
    sabotage.py   deliberate violations that the checkers must find; also sabotage_*.py
    month/        an aged site's month of ordinary events and a few faults, instead of actions
    clients/      Kafka and MQTT clients
    features/     the actions and checkers, one file per subject

To add an action or a checker, write one decorated function in a file of `features/`.
"""
