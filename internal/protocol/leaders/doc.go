// Package leaders merges announcements of elections and hand-offs, which the service Leaders carries.
//
//	replicas ──▶ their node ──▶ each node that has listeners ──▶ clients
//
// Each replica knows the leader of its group, and its node announces that. A [Table] holds the announcements of several
// sources. Nodes and clients use the same one: a node listens to all others, and a client to a few nodes. So any one
// replica and any one of those nodes suffice, and no stream needs heartbeats.
//
// The shard map names no leaders, because the config group may have lost its own leader in the same failure. Gossip may
// drop its hints. The price is a few more connections for each client, and a stream to every other node for each node
// that has listeners.
//
// # Rules
//
//   - For a group, the announcement with the highest term counts.
//   - Within a term, a denial counts most. The leader's own node makes it if it has lost its majority, because the other
//     replicas may be frozen, and cannot withdraw what they have announced. If one source takes a denial back by naming
//     the leader again, it ends for all sources.
//   - An announcement lasts until its source withdraws it, its stream ends, or one with a higher term arrives. A table
//     does not remember terms beyond that, because a recovery can lower the term of a group.
//   - For a shard, the highest generation counts. The announcement lasts until the shard map has that generation.
//
// Announcements are hints. They guide requests, and never decide about data.
package leaders
