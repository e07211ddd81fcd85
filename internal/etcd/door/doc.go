// Package door is the etcd port: etcd's gRPC services, and the same as JSON under /v3. It stores nothing; package store has the rules.
//
//	split.go     TLS, and whether a connection speaks gRPC or HTTP/1
//	gateway.go   JSON
//	body.go      the memory of requests in JSON
//	hosts.go     which virtual etcd an address names, and which addresses a client is told
//	caller.go    who has sent a call, and whether that is allowed
//	default.go   the virtual etcd of a call that names none
//	tenant.go    the limits of a virtual etcd at this node; virtual.Turns limits all together
//	leader.go    calls that must fail at once without a leader
//	health.go    /health
//	reply.go     the memory of replies
//	sizes.go     the sizes of ranges that were read lately
//	streams.go   the memory of streams
//	kv.go        keys
//	lease.go     leases
//	lock.go      locks and elections
//	cluster.go   members, status, snapshots and logins
//	feed.go      the latest events of a virtual etcd, read once for all its watchers
//	history.go   older events, read together for the watchers that are behind
//	watch.go     a stream of watchers
//	deliver.go   what such a stream sends
//	shared.go    large values, which the responses of all watchers share
package door
