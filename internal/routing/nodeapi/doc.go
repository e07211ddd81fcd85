// Package nodeapi is the part of the Go client's API that only nodes need. Programs outside this module cannot use it.
//
//	SetOptions(&options, o)  makes a client run inside a node
//	NewLane(c)               returns an ordered queue of asynchronous requests
//	Forward(ctx, c, q)       runs a request of another program that names no group
//
// Package client embeds [OptionsField] in its Options and [ClientField] in its Client, under unexported names. These
// types have no exported members, so they add nothing to the client's documentation, and only this package can look
// inside them.
package nodeapi
