// Package door is the etcd port: etcd's gRPC services, and the same as JSON under /v3. It stores nothing; package store has the rules.
//
//	split.go     TLS, and whether a connection speaks gRPC or HTTP/1
//	gateway.go   JSON
//	caller.go    which virtual etcd a call is for, who has sent it, and whether that is allowed
//	tenant.go    the limits of a virtual etcd at this node; virtual.Turns limits all together
//	kv.go        keys and leases
//	cluster.go   members, status, snapshots and logins
//	feed.go      the latest events of a virtual etcd, read once for all its watchers
//	watch.go     a stream of watchers
package door
