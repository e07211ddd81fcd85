// Package guard decides who may call what at the gRPC port and at the web page of a node. It also has the Access service.
//
//	caller.go    who is calling?
//	login.go     which user does a password authenticate?
//	methods.go   what does each method need?
//	guard.go     the interceptors that check the caller's rights, for each call and for each message of a stream
//	limits.go    which calls count against the limits of their user?
//	clients.go   which clients have called recently, and which of them would be refused?
//	upgrade.go   which of them would feature level 9 refuse?
//	restores.go  who restores a backup?
//	events.go    who may see the names in an event?
//	service.go   the Access service
//	confirm.go   which nodes have the latest users?
//	page.go      access control for the web page
//
// # Callers
//
// A call with a name and a password acts as that user, regardless of its certificate. If the password is wrong, it has
// no rights. For other calls over TLS, the first matching rule applies:
//
//  1. A server certificate for the host of a registered node identifies a node. From feature level 9 on, it must also
//     have a common name that a node has registered. A node may do everything, and may act on behalf of a user.
//  2. A certificate whose common name is the name of a user gets that user's rights.
//  3. Any other certificate may do everything until rights are enforced. After that it may only read the shard map.
//     A server certificate may also register a node on a host for which it is valid, unless its name was a user's.
//
// Without TLS, identities cannot be verified. A caller that claims to be a node is treated as one, and all other
// callers act as the user "default". If that user has a password, they need it from feature level 9 on, except for the
// status and for orders.
//
// A node without a shard map does not know the users. It refuses the calls that it would pass on to the config group.
//
// A node that starts keeps clients waiting until it has the latest users, for two seconds at most.
//
// A method that is missing from the table in methods.go is refused, even for nodes. Requests on keys are checked by
// package shardkv, and subscriptions by package pubsub.
package guard
