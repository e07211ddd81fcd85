// Package plug lets a node that shares its process with others end as if it had been killed.
//
// Goroutines cannot be killed. So the node uses the machine's network through a [Plug], which the caller pulls before it
// stops the node. All connections then break at once, and nobody hears what the node says while it stops.
package plug
