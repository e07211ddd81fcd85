// Package moves decides how a shard gets from one group to another.
//
// The leader of the target group drives the move, with one [Importer] for each import. [Importer.Next] looks at the
// applied state and decides the next step: a request to the source, log entries, or a verification. Package shardkv
// carries the step out and returns the result to the Importer.
//
// A copy is what one group stores of the shard, and a page is a part of it that becomes one log entry. The hand-off
// is the entry with which the source stops serving the shard; the source's copy is "frozen" from then on. Activate is
// the entry with which the target begins to serve it. A touch is the source's record of one change during the move.
// A digest is a checksum of a copy that does not depend on the order of its keys. A shard's generation grows whenever
// another group begins to serve it. The shard table is the config group's record of which group serves which shard.
//
// All durable state of a move is in the logs of the two groups. Package machine describes their entries. An Importer
// may be lost at any time, because the next leader's Importer continues from the applied state.
//
//	request   the source                                               then the target proposes
//	SCAN      commits BeginExport, and sends a page of its copy        Chunk
//	TOUCHED   sends what clients have changed since the export began   Changes
//	HAND_OFF  commits HandOff if one page has everything that is left  Changes and Activate: now it serves the shard
//	          (the target reads its stored copy back)                  Verified
//	DELETE    commits DeleteCopy                                       Done
//
// If there are few clients, or the node is below its minimum rate, the target fetches the next page of the first copy
// while up to four chunks are in its log; see window.go. The target measures its round trips with ECHO and a read
// index; see links.go. If the source is far, one response has many pages; see fetch.go. If the target's majority is far,
// its log has as many chunks as the link carries, even beside clients. Both also apply to the changes, but not to the
// hand-off.
//
// # Replicas that differ
//
// The source's leader sends no page until a majority of the voters has confirmed its copy of the shard; see [Agreement].
// Only the last changes after HandOff are sent without this check, because clients are waiting.
//
// Each replica of the source reads its copy once for a digest, and then follows each write. So the voters can confirm the
// copy without reading it again: the leader asks for their digests at one entry; see [CountVotes]. If a voter has another
// digest, the replicas compare their stored records. A replica that differs is then marked and repaired, and a leader that
// differs is replaced, so nothing is copied from it.
//
// If the leader's store is corrupted after its digest was taken, the copy does not match the digest, and Activate fails.
// The target then discards its copy, and the source compares the stored records of its replicas.
//
// When the target serves the shard, its leader checks the stored copy against the running digest; see [CheckDigest]. If
// they differ, the target's replicas are compared. If that does not help, the leader commits Differs: both copies are
// kept, and from level 9 on the shard is in quarantine until an operator decides. Then the leader fetches the shard
// again, to name a key in its log.
//
// At last the source's voters vote a second time. The source commits DeleteCopy only if they confirm its leader, and if the
// leader's digest is the one that the target has activated.
//
// # Moves that began below feature level 6
//
// An old data directory may hold such a move. It goes on after the groups are raised, but keeps its method of verification
// to its end; see machine.Verification. It has one chunk in the log at a time. Each confirmation compares the stored
// records. Before the target checks its digest, it fetches the copy that was handed off with SCAN and compares each page.
// It commits its progress with the entry Compared.
//
// # Where decisions are made
//
//	the next step                           Importer.Next
//	who serves the shard                    HandOff in the source's log, which pullRequest.handOff in package shardkv proposes
//	whether the copy may be served          Activate, which compares digests; see package machine
//	whether the source may delete its copy  Importer.nextWhileServing, and pullRequest.deleteCopy in package shardkv
//	how fast a shard is copied              package pace, and Importers.SetRate
//	who serves a shard after a recovery     Holdings.AdoptTable
//
// # Failures
//
//	no response, or a damaged page              the target asks again after 10 ms to 1 s
//	the target gets another leader              it continues from the log
//	a disk of the target is nearly full         the first copy pauses until there is room
//	the config group holds the move             the first copy waits, or the verification does not begin, within the limits in hold.go
//	a client clears many keys                   the source ends the move; after Activate, the clear waits for the verification, which hurries
//	clients write faster than the copy is made  SCAN skips their keys, and TOUCHED slows them down; see pace.go in package leader
//	the digests differ at Activate              the copy is made again; after the third time the source takes the shard back
//	the stored copy differs later               both groups compare their replicas; if that does not help, the move waits for an operator
//	no majority confirms the source's leader    the move waits; if nobody serves the shard, the source takes it back
//	a scan reads nothing for ScanIdleMax        a follower abstains from votes; at a leader, the move reports that it waits
//	an operator cancels the move                the source's log decides; after HandOff it is too late
//	the source has lost its copy in a recovery  the target finishes without comparing the rest
//
// A move that is not held never times out.
//
// # Costs that grow with the shard
//
//   - Each replica of the source reads the whole shard for its digest. If a replica
//     becomes the leader just after HandOff and has not finished its digest, no group serves the shard until it has.
//   - Changes are copied only after the whole shard. Clients that write faster than half the target's rate are slowed
//     down for a time that grows with that backlog.
//   - A replica of the source that restarts computes its digest again, and a vote waits for it. The catch-up waits only
//     if it lacks a majority without that replica, whose scan is then no longer paced.
//   - A new leader of the target reads its copy back from the beginning.
package moves
