// Package memory decides how much memory a node has, and how its parts share it.
//
// A [Limit] reads the limit of the node's container, and follows its changes. shares.go derives the sizes of caches, queues
// and buffers from the budget. [Peers] knows the memory of the other nodes, because the smallest one limits the requests of
// all.
//
// Holding requests to the budget is the job of package admit.
package memory
