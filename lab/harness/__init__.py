"""The harness with which scenarios, demos, benchmarks and end-to-end tests play events on real programs.

It measures, and judges nothing: each user has its own oracle.

    cluster = Cluster(paths)
    apply_manifests(cluster)
    cluster.wait_for_pods(SYSTEM)
    ...
    web = Target("web", ("192.168.20.70",))
    with Client(cluster.topology) as client:
        client.start(web, every_s=0.05, limit_s=1)
        client.keep_open([web]).confirm()
        with events.reboot(cluster, "n1") as began_at:
            time.sleep(10)
        client.wait_until_steady()
        print(client.losses("web", since=began_at))

The lab:

* `Cluster` of lab.cluster.handle is a running lab of either kind, with the usual waits. Derive from it for a set of Services
  of your own. site.py puts metallb-py and Services into it.
* stage.py: `Stage` is a `Cluster` for asynchronous code, with web servers and a client. peering.py adds routers.
* testbed.py: `Testbed` is a set of Services in a cluster with containers, one for each path that traffic can take.

The events:

* events.py has one function for each, named as in the simulation. One that lasts is a context manager. They block, and may
  overlap in threads. **A new fault for a test goes there.** overlap.py has what they are made of.

The client:

* client.py: `Client` makes new connections at a fixed rate, keeps others open, and counts seconds lost, connections broken and
  the longest wait. A `Target` is a Service, which it asks by HTTP, or by the TCP and UDP of server.py.
* connections.py has the open connections, and the one meaning of "broken". `Connections` can also be used alone.
* traffic.py is the process that makes the new connections.

The Pods:

* server.py answers TCP and UDP, and workloads.py has the Deployment or DaemonSet that runs it. HTTP is left to nginx.
"""
