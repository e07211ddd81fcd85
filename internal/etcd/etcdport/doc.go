// Package etcdport implements the etcd port: etcd's gRPC services, and their JSON form under /v3. It stores no keys. The
// data model is in package store.
//
// # Terms
//
// Memory is accounted for with package admit.
//
//   - A virtual etcd is one of the independent etcds that a cluster serves. At this port it is also called a tenant.
//   - The gate is the node's memory budget, an admit.Gate.
//   - An owner is the client connection to which the gate charges memory.
//   - A reservation is memory that a stream or a watcher holds for its whole life.
//   - The allowance is how much an owner may use without asking for a reservation.
//   - A turn is the right to have calls in flight to a group. virtual.Scheduler hands turns to the etcds.
//   - A feed reads the new events of one virtual etcd for all its watchers at this node.
//   - A lookup is a request for older events, for watchers that are behind the feed. An excerpt is its result.
//   - A provisional table of users is a placeholder, which a node has until it receives its first shard map.
//   - A piece is the events that one read of the history returns. A page is the keys that one read of a range returns.
//
// Throughout the package, q is a request, a is its response (the answer), and x is a watcher or an HTTP exchange.
//
// # Files
//
//	split.go     TLS, and whether a connection speaks gRPC or HTTP/1
//	gateway.go   JSON
//	body.go      memory accounting for JSON requests
//	hosts.go     the virtual etcd that an address selects, and the addresses advertised to clients
//	knownaddrs.go  the addresses of current and former nodes
//	caller.go    authentication and authorization
//	default.go   the virtual etcd for a call that names none
//	tenant.go    the admission of a call to its virtual etcd; virtual.Scheduler limits all etcds together
//	rates.go     how calls wait for the limits of their user and of their etcd
//	leader.go    calls that must fail at once without a leader
//	health.go    /health
//	reply.go     memory accounting for replies
//	sizes.go     a cache of the sizes of recently read ranges
//	streams.go   memory accounting for streams
//	kv.go        keys
//	clears.go    the record of who has deleted a range
//	lease.go     leases
//	lock.go      locks and elections
//	cluster.go   members, status, snapshots and logins
//	refused.go   advice for the calls that are not implemented
//	feed.go      the latest events of a virtual etcd, read once for all its watchers
//	history.go   older events, read together for the watchers that are behind
//	watch.go     a stream of watchers
//	deliver.go   delivery of events and progress notifications
//	shared.go    large values, which the responses of all watchers share
package etcdport
