// Package node runs one node of a cluster. It connects the log store, the state store, the
// transport, the host of all groups, gossip, the controller, the server of the replica groups and
// the client library, and serves gRPC, RESP and HTTP.
//
// node.go shows the order in which these parts open and close. The parts make all decisions about
// the cluster; this package makes none.
//
// With TLS files (internal/base/tlsfiles), all gRPC, RESP and HTTP connections use TLS, in both
// directions. tls.go defines which clients must present a certificate.
//
// # Terms
//
// docs/architecture.md has the terms of the whole project. These matter here:
//
//   - The host (package multiraft) runs all replicas of the node. In an address, a host is a name or an IP address.
//   - The controller (package shardctrler) is the node's part of the config group's work. It holds the
//     shard map, or map, which lists the nodes, the groups and their shards.
//   - The node's own client is a client of the Go library inside the node. It runs the commands of the
//     Redis and etcd ports, and carries requests between groups.
//   - A partner is a node that this node pings, usually because they share a group.
//   - A route is the path that one connection takes to another node: direct, or through a third node that acts as a relay.
//   - The finder port is where clients for Redis Cluster and Sentinel discover the nodes.
//   - A virtual etcd is an etcd whose data is one key of the cluster. The etcd port serves many of them.
//   - An archive is a continuous backup, which reads the logs of the groups.
//   - A closure is the reason why a cluster is closed to clients, such as a restore.
//   - A finding is a record that damage was found or repaired. The node keeps them in a journal.
//   - A replica is marked if the state store has recorded it as damaged. In the data dir, a mark is an
//     empty file whose existence records a fact.
//   - A node that keeps failing is put on probation. Other nodes then lead its groups, and take over its
//     replicas if the probation lasts.
//   - A standstill is a time in which a part of the host makes no progress.
//   - The vitals are the figures about its recent health that a node reports to the config group.
//   - The level of a disk says how full it is: disk.SpaceAmple, disk.SpaceLow (the reserve is in use) or disk.SpaceExhausted
//     (full). A ballast is a file that reserves disk space.
//   - A feature level says which formats nodes may write. A node is prepared for a level once its stores
//     have durably recorded it.
//
// # What it refuses
//
// Start fails if the data dir is in use, belongs to another node or has a newer format, if a port
// is taken, if the name is empty or too long, or if other nodes would reject its certificate.
//
// If a disk fails, the node cannot continue. [Node.Failed] then delivers the error, and the
// process must exit.
package node
