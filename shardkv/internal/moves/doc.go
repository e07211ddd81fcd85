// Package moves decides how a shard gets from one group to another.
//
// The leader of the target group drives the move, with one [Importer] for each import. [Importer.Next]
// looks at the applied state and decides the next step: a question to the source, log entries, or a
// comparison. Package shardkv carries the step out and returns the result to the Importer.
//
// Only the logs of the two groups count. Package machine describes their entries. An Importer may be
// lost at any time, because that of the next leader continues from the applied state.
//
//	question  the source                                               then the target proposes
//	SCAN      commits BeginExport, and sends a page of its copy        Chunk
//	TOUCHED   sends what clients have changed since                    Changes
//	HAND_OFF  commits HandOff if one page has everything that is left  Changes and Activate: now it serves the shard
//	SCAN      sends a page of the copy that it handed off              Compared, and Verified at the end
//	DELETE    commits DeleteCopy                                       Done
//
// # Where a move decides
//
//	the next step                           Importer.Next
//	who serves the shard                    HandOff in the source's log, which pullRequest.handOff in package shardkv proposes
//	whether the copy may be served          Activate, which compares digests; see package machine
//	whether the source may delete its copy  Importer.nextServed
//	when a group may begin another move     Importers.RestAfterMove
//	who serves a shard after a recovery     Holdings.AdoptTable
//
// # Failures
//
//	no answer, or a damaged page                the target asks again after 10 ms to 1 s
//	the target gets another leader              it continues from the log
//	clients write faster than it copies         the source slows them down; see pace.go in package leader
//	the digests differ at Activate              the copy is made again; after the third time the source takes the shard back
//	the stored copy differs later               both copies are kept, and the move waits for an operator
//	an operator cancels the move                the source's log decides; after HandOff it is too late
//	the source has lost its copy in a recovery  the target finishes without comparing the rest
//
// No timer ends a move.
package moves
