"""One replica on a host of its own: a server, a container or a pod.

Hosts are given names, not replica numbers. Each finds its number by itself, and gets a new one after it lost its disk.
Nothing here decides about order or requests: members change through the log, as if an operator had asked.

    serve        `outlive serve`: the life of the process; settings: those of its sidecar; pages: its listeners
    seat         which replica this disk is; joining: how an empty disk becomes one
    others       asks the other hosts, and checks them
    kubernetes   the few calls to its API; pods: replaces those that are lost, and follows `kubectl scale`
    archives     what `outlive machines` writes for plain servers
    redirect     leads the service's own port to the front
    commands     the verbs
"""
