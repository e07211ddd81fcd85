// Package node runs one node of a cluster. It connects the log store, the state store, the
// transport, the host of all groups, gossip, the controller, the server of the replica groups and
// the client library, and serves gRPC, RESP and HTTP.
//
// This package is a part of the node, and its API may change in any release.
//
// node.go shows the order in which these parts open and close. The parts make all decisions about
// the cluster; this package makes none.
//
// This package holds only the wiring, the options and the opening of ports. Each subject of a node, such as its clock, its
// metrics or its disk space, is a package in node/internal that names what it needs. None of them sees a [Node].
//
// With TLS files (internal/network/tlsfiles), all gRPC, RESP and HTTP connections use TLS, in both
// directions. node/internal/security defines which clients must present a certificate.
//
// # Terms
//
// docs/internals/terms.md has the terms of the whole project. These matter here:
//
//   - The host (package multiraft) runs all replicas of the node. In an address, a host is a name or an IP address.
//   - The controller (package shardctrler) is the node's part of the config group's work. It holds the
//     shard map, or map, which lists the nodes, the groups and their shards.
//   - The finder port is where clients for Redis Cluster and Sentinel discover the nodes.
//   - A virtual etcd is an etcd whose data is one key of the cluster. The etcd port serves many of them.
//   - A replica is marked if the state store has recorded it as damaged.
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
