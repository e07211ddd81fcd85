// Package door implements the etcd port: etcd's gRPC services, and their JSON form under /v3. It stores no keys. The
// data model is in package store.
//
// Memory is accounted for with package admit. A promise is memory that admit has granted to a call.
//
//	split.go     TLS, and whether a connection speaks gRPC or HTTP/1
//	gateway.go   JSON
//	body.go      memory accounting for JSON requests
//	hosts.go     the virtual etcd that an address selects, and the addresses advertised to clients
//	roster.go    the addresses of current and former nodes
//	caller.go    authentication and authorization
//	default.go   the virtual etcd for a call that names none
//	tenant.go    the limits of each virtual etcd at this node; virtual.Scheduler limits all etcds together
//	leader.go    calls that must fail at once without a leader
//	health.go    /health
//	reply.go     memory accounting for replies
//	sizes.go     a cache of the sizes of recently read ranges
//	streams.go   memory accounting for streams
//	kv.go        keys
//	lease.go     leases
//	lock.go      locks and elections
//	cluster.go   members, status, snapshots and logins
//	feed.go      the latest events of a virtual etcd, read once for all its watchers
//	history.go   older events, read together for the watchers that are behind
//	watch.go     a stream of watchers
//	deliver.go   delivery of events and progress notifications
//	shared.go    large values, which the responses of all watchers share
package door
