// Package redisbackend gives the Redis port and the finder port what they need from the rest of the node.
//
// [Backend] connects the Redis port with the node's own clients, and counts the keys for INFO. [Peers] tells the finder
// port, where clients for Redis Cluster and Sentinel discover the nodes, which nodes take clients.
//
// It knows no Redis command and checks no rights. Package resp does both.
package redisbackend
