// Package guard decides who may call what at the gRPC port and at the web page of a node. It also has the Access service.
//
//	caller.go    who is calling?
//	login.go     which user does a password open?
//	methods.go   what does each method need?
//	guard.go     the interceptors that compare the two, for each call and for each message of a stream
//	clients.go   who has called in the last days, and who of them would be refused?
//	restores.go  who restores a backup?
//	service.go   the Access service
//	confirm.go   which nodes have the latest users?
//	page.go      the same for the web page
//
// # Callers
//
// A call with a name and a password is that user, whatever its certificate is. It has no rights while the password does
// not open the user. Otherwise, with TLS, the certificate decides, in this order:
//
//  1. A node has a certificate for servers that names the host of a registered node. It may do everything, and may name the user for whom it acts.
//  2. A user has a certificate with its name as the common name. Its rules count.
//  3. Any other certificate may do everything until rights are enforced. After that it only gets the shard map, and one for servers may
//     register a node at a host that it names.
//
// Without TLS nothing can be proved. A caller that says that it is a node counts as one, and all others are the user default.
//
// A node without a shard map does not know the users. It refuses the calls that it would pass on to the config group.
//
// A node that starts keeps clients waiting until it has the latest users, for two seconds at most.
//
// A method that the table does not have is refused, also for nodes. Requests on keys are checked by package shardkv,
// and subscriptions by package pubsub.
package guard
