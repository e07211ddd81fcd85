// Package redisport lets the clients of a history use the Redis ports of a cluster.
//
// [Find] tries the port of each node. [NewClients] spreads clients over the ports that work. A client sends an operation
// as one of the commands that fit it, and never sends a command twice.
//
// A node's advertised address may lead somewhere else from the machine of the client. So each new connection first
// asks INFO for the IDs of the cluster and the node, and uses no key unless both are right.
//
// A write counts as having had no effect only if it was not sent, or if its error reply promises that. The outcome of
// every other failed write is unknown.
package redisport
