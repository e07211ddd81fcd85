// Package openfiles keeps a node within the number of files that its process may have open.
//
// [Divide] gives the stores, the archives, the relay and each port a share. A [ConnLimiter] holds a port to its share.
//
// # What it refuses
//
// A full port closes new connections of clients, which can then use another node. Other nodes can always connect.
package openfiles
