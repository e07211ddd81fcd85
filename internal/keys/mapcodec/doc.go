// Package mapcodec translates the shard map between its Go types and its protobuf messages. Servers and the Go
// client share it.
//
// # Changes
//
// A map travels whole, or as a change of a map that the receiver has. A change is a map from which the shards,
// groups, nodes and users that are the same were left out. It passes through [Encode] like any other, so every other
// field travels whole, and a new one needs no code for changes.
//
// A digest names the map of the receiver. It covers exactly what a change may leave out. The revision would not do:
// a node may have two maps of one revision, because it keeps the higher generation of each shard. Only senders
// compute digests, and receivers repeat them. So a release may compute them differently, at the price of one whole map.
//
// A sender has a [History]. A receiver has a [Version], and gets the next one from [Version.Next]. It gets a whole
// map if it has none, if the sender never had its map, or if it is behind by more than 1,024 maps or half of the
// elements.
package mapcodec
