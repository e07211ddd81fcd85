// Package ownclient has a node's own clients: clients of the Go library inside the node. They run the commands of the
// Redis and etcd ports, forward gRPC requests that name no group, and carry requests between groups.
//
// A [Pool] holds one client for each few cores. A client reaches its own node with function calls, and other nodes over
// gRPC, through a third node if a link is broken.
//
// The clients limit their calls in progress, but not their bytes, because the ports have already reserved that memory.
package ownclient
