// Package mapcodec translates the shard map between its Go types and its protobuf messages. Servers and the Go
// client share it.
//
// # Changes
//
// A map is sent either in full, or as a change to a map that the receiver already has. A change is a map without the
// unchanged shards, groups, nodes and users. It goes through [Encode] like a full map, so all other fields are always
// sent, and a new field needs no extra code for changes.
//
// A digest identifies the receiver's map. It covers exactly the parts that a change may omit. The revision is not
// enough: a node keeps the higher generation of each shard, so two maps with the same revision can differ. Only senders
// compute digests, and receivers echo them. So a new release may compute them differently, at the cost of sending one
// full map.
//
// A sender keeps a [History]. A receiver keeps a [Version], and updates it with [Version.Apply]. The receiver gets a
// full map in these cases: it has no map, the sender never had the receiver's map, the receiver has missed more than
// 1,024 maps, or more than half of the elements (shards, groups and nodes) have changed.
package mapcodec
