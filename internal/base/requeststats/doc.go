// Package requeststats measures what clients ask of a node. A [Counter] counts requests by how long they took, [History]
// keeps the counts of the last hour, and [Latest] the last slow requests.
//
// A node has two ports for clients, the Redis port and the gRPC port. Requests that nodes pass to each other are not
// counted.
package requeststats
