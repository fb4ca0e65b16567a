"""The operator's room: the command line, the local supervisor, one sidecar's process, and what they show.

It composes: here settings become objects, and nowhere else. It decides nothing about order or requests, so a cluster
goes on without it.

    cli             entry point; turns every error into one line and an exit code
    commands        the verbs, with their options; members_commands and others of such names: those of one subject
    supervisor      `outlive run`: one machine's cluster; child: one sidecar process of it; control: its admin listener
    client          asks admin listeners; memberships: the two ways to a cluster's members
    changes         how a run's replicas come and go; members: how a sidecar is asked to change who takes part
    deadletters     what an operator does about requests that were set aside
    rundir, ports   what a run keeps on disk, and which port is whose
    project         the user's files, for every copy; version: whether they are those that the log was written by
    view, output    tables, prefixes and log lines
    demo            the story of a leader that died, told with real processes
    sidecar, admin  one replica: its life and its admin listener; compose: its rooms, built from settings
    layout          a sidecar's settings, made from a project's
    hosts/          `outlive serve`: one replica on a server, in a container or in a pod
    checks          what `outlive doctor` checks; progress: how far long work has got
    tls             certificates
    procs           children that end with their parent

Exit codes: 0 done, 1 failed, 2 usage, 3 identity or lock, 4 disk, 5 network, 130 interrupted.
What was asked for goes to stdout; everything said about it goes to stderr.
"""
