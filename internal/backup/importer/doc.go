// Package importer moves the data of a Redis or Valkey server into an empty cluster. It runs in the command's process,
// not in the nodes.
//
// # Terms
//
//   - The source is the server or Redis Cluster whose data is imported. It has one or more masters.
//   - A step is one command of a master's stream. The spool holds the part of the stream that is not applied yet.
//   - A position is a key in the cluster that says how much of one master's data the cluster has.
//   - To announce commands is to note in the position that they are waiting, before a commit that may take long.
//   - To seal an import is to note in the first position that the cluster has all writes.
//   - To fence is to make the cluster refuse the writes of earlier importers.
//   - A held clock stops at a limit that the importer sets. So no key expires while a command that extends its TTL is
//     still on the way.
//   - The base of an AOF is its RDB part, and its logs are the commands after the base.
//   - A dump is an RDB file in memory. A spare is a copy that stays on disk in case the import dies (spare.go).
//   - A fork is a failover to a replica that lacks the last writes of its master.
//
// # The copy
//
// A copy is an RDB file, either named by the operator or sent by a master as if to a replica. It is read twice. The
// first pass reports everything that cannot be stored. The second builds the records of each key, and sends them as a
// restore does. Meanwhile the cluster is closed: it is read-only for clients, and its clock is held (see package
// backup).
//
// # The stream
//
// After its copy, a master sends its write commands. For each master there are three loops:
//
//	receive   writes the stream to temporary files at once, so that the master's buffer does not overflow
//	apply     takes up to 5,000 commands, and commits them as one transaction
//	measure   asks the master for its time and offset. That gives the lag, and how far the held clock may go
//
// # Positions
//
// Each transaction also does a compare-and-swap on a position key, which records how much of the stream has been
// applied. So each command takes effect exactly once and in order, even if processes are killed. A node rolls the
// transaction back if a command returns an error. After every attempt, the importer reads the key instead of trusting
// the response.
//
// The key also identifies the process that owns it. A new process claims the key, which stops the old one. Writes of a
// copy do not check the key. They carry a fencing token instead, which is derived from the key's version.
//
// # A source that loses data
//
// A source may evict keys, restart without them, or fail over. The cluster may then have the only copy, or lack writes
// that some server still has. So a position also counts the master's evictions, and remembers the addresses of the
// master and its replicas. These servers are asked before the cluster's keys are deleted (lastcopy.go), and before the
// cluster opens without the master (stopped.go). [Options.AcceptLoss] overrides the refusals.
//
// # Files
//
// Each input of [Import.FromFiles] holds the data of one server: a copy, logs of commands (see package aof), or both. All
// inputs are checked before the cluster is closed. No key may occur in two of them, so their order does not matter.
// The logs are applied like a stream, while the cluster's clock is held before the earliest expiry in the AOFs. The
// position says that there is no whole copy until the last command is applied, so an interrupted import starts over.
//
// # The end
//
// [Import.Finish] runs in another process. It makes the source refuse writes, waits until the positions have reached
// the source's offsets, and seals the first position. Any process that sees the seal marks the groups as complete,
// deletes the positions, and opens the cluster. Marking the first group is the commit point: until then, the import can
// be abandoned. An import from files deletes its position only after the cluster has opened, so that a repeated run can
// recognize the files.
package importer
