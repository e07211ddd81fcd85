// Package importer moves the data of a Redis or Valkey into a cluster without keys. It runs in the process of the
// command, not in the nodes.
//
// # The copy
//
// A copy is an RDB file: one that the operator names, or one that a master sends as it would to a replica. It is read
// twice. The first pass names all that cannot be stored. The second builds the records of each key, and sends them as
// a restore does. Meanwhile the cluster is closed: clients may read, and its clock is held (see package backup).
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
// Each transaction also compares and writes a position key, which says how much of the stream the cluster has. So each
// command takes effect once and in order, whoever is killed. A node undoes the transaction if a command replies an
// error. After every attempt the importer reads the key, and goes by that, not by the answer.
//
// The key also names the process that writes it. A new process puts its own name there, which ends an older one.
// Records of a copy compare nothing. They are fenced instead, with a number that follows from the key's version.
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
// Each input of [Import.Files] holds the data of one server: a copy, logs of commands (see package aof), or both. All
// inputs are checked before the cluster is closed. No key may occur in two of them, so their order does not matter.
// The logs are applied like a stream, while the cluster's clock is held before the earliest expiry in the AOFs. The
// position says that there is no whole copy until the last command is applied, so an interrupted import starts over.
//
// # The end
//
// [Import.Finish] runs in another process. It makes the source refuse writes, waits until the positions have reached
// the source's offsets, and seals the first one. Whoever finds the seal marks the groups as complete, deletes the
// positions, and opens the cluster. The first mark is the decision. Until then the import can be abandoned.
// The position of files is deleted only after the cluster has opened, so that a later run can recognize them.
package importer
