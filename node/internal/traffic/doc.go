// Package traffic counts the bytes that a node sends to other nodes, and compresses those that leave its zone.
//
// It works on the encoded messages of all gRPC calls between nodes, in both directions, so no service knows about it. The
// shard map gives the zone for a peer's address. A caller puts its own address into the metadata of each call. The
// decision is made for each message, so open streams follow a new zone.
//
// A message is compressed if all of this holds, and package compression finds it worthwhile:
//
//   - Both nodes have a zone, and the zones differ.
//   - The peer is on another machine, as far as its address shows.
//   - The sender's operator has not turned compression off.
//
// A node always accepts compressed messages from nodes. It exchanges none with clients.
//
// Clouds charge for the bytes between zones. gRPC's own compressors would apply to every message of a stream, and
// clients could use them too, although their requests are admitted by length. The price is that a leader compresses an
// entry once for each follower, and that lengths reveal something about contents, even with TLS.
package traffic
