// Package rsm runs your own replicated state machines on many Raft groups.
//
// This package is for users: its API is kept from release to release.
//
// A process opens one [Host], and on it any number of groups. You write one function, which applies a
// command to the keys and values of a group. The package provides the log, the state on disk,
// snapshots, connections, retries and membership changes. See docs/raft.md for a tutorial.
//
//	host, err := rsm.Open(rsm.Options{Dir: dir, Self: 1, Peers: addresses})
//	group, err := host.Group(1, []raft.NodeID{1, 2, 3}, apply)
//	result, err := group.Propose(ctx, command)
//	err = group.Read(ctx, func(v *rsm.View) error { ... })
//
// # Contract
//
//   - If Propose returns a result, the command is on the disks of a majority, and has taken effect once.
//     After [ErrUnknownOutcome] it takes effect once or never. After any other error it has no effect.
//   - Proposals and reads of a group are linearizable. Nothing is atomic across groups.
//   - Calls wait through elections and lost connections until their context ends.
//   - All methods of Host and Group are safe for concurrent use.
//
// The package connects the parts that Flotilla's own nodes use: multiraft, logstore, statestore,
// transport and gossip. The rest of this comment describes what it adds to them.
//
// # Terms
//
//   - The founders are the nodes with which a group began.
//   - The roster is a node's list of the nodes that it knows, with their directory IDs and addresses.
//   - A greeting is the handshake in which two nodes compare their rosters.
//   - A recovery lets a group that has lost its majority continue from one replica, the survivor. Its floor is a
//     replica ID: the recovery excludes all replicas with lower IDs, except for the survivor.
//   - A decision records a recovery or a deletion of a group. The ledger is a node's file of all decisions.
//   - A replica is fenced if a decision forbids it to serve.
//
// # At most once
//
// A node has numbered slots for each group, and a proposal holds one until it returns. The proposal
// also has a serial: the boot number of its process, which grows with each start, and a counter. The group stores the
// latest serial of each slot, with the outcome. It applies a command with a later serial, repeats the
// outcome for the same serial, and ignores an earlier one. So a proposal can be sent any number of
// times, and no record has to expire.
//
// # Restores
//
// To restore or delete a group, the package proposes and applies commands of its own, the control commands. A restore is
// a numbered series of them, which write keys into an empty group. From the first to the last, a record in the group's
// state, the phase, makes it refuse reads and other commands. The last one is proposed only after the backup's checksum
// is verified.
//
// # Decisions
//
// A recovery or a deletion must also reach replicas that no longer receive the group's log. So it is recorded as a
// decision, which every node stores permanently in its ledger (the file "decisions") and forwards to all others. A
// replica that a decision excludes is fenced: it accepts no commands and serves no reads. Each recovery records how
// many earlier ones it knew of. If the latest recovery did not know of an earlier one, the group has two histories, and
// the replicas of both are fenced.
//
// # Formats
//
// Numbers are big-endian.
//
//	command in the log   version(1: 1) node(2) slot(2) boot(8) number(8) | the caller's command
//	control command      version(1: 128) node(2) slot(2) boot(8) number(8) | phase | any number of pieces
//	phase                stage(1: 0 serving, 1 restoring, 2 deleted, 3 aborted) id of the restore(8) parts(8)
//	piece                continues(1) length of the key(2) length of the value(4) | key | value
//	backup               "flotilla rsm backup\n" version(1: 1) group(8) CRC-32(4) | a snapshot stream of statestore
//	decisions            version(1: 1) | any number of decisions | CRC-32(4)
//	decision             group(8) hash of the founders(4) floor(8) survivor(8; 0: deleted) earlier recoveries(4)
//	outcome              0 | result
//	                     1 | for the error and each that it wraps: length(uvarint) text
//	                     2   the slot has a later serial; never stored
//	state                'd' key              -> value
//	                     'p'                  -> phase
//	                     's' node(2) slot(2)  -> boot(8) number(8) | outcome
//	replica id           epoch of the membership that added it(3) hash of the founders(3) node(2)
//
// If two programs disagree about the founders, the hash makes their replicas drop each other's
// messages. Otherwise they would count different majorities for one log.
//
// # Identity
//
// A cluster has no ID of its own, because there is no first node to choose one. Instead each data directory has a
// random ID, and a roster with the directory IDs of all nodes that it knows. Two processes exchange their rosters in a
// handshake, the greeting, before any message or request. If the rosters disagree about a node's directory, the
// processes refuse each other. Otherwise both merge the rosters durably. Any two majorities of a group share a node ID,
// so two histories of that group cannot mix. Options.Banned excludes a node from this comparison.
//
// A directory also issues increasing stamps: one at each start, which is the boot number, and one every two seconds
// while it applies entries. It remembers the gap between the last stamp before each start and the first stamp after it.
// If another node has seen a stamp in such a gap, or beyond the latest, the directory is an older copy. Its replicas
// become suspect, as if the log had lost entries: they do not vote until a leader has caught them up.
//
// While a host is starting, its greetings change nothing at the other nodes. They record and admit it only after it has
// heard from all reachable nodes, so a wrong directory leaves no trace in their rosters. docs/reference/raft-faults.md lists what
// stays undetected.
//
// # Between nodes
//
// A greeting is a unary call with JSON in both directions.
//
// A node keeps a gRPC stream to each other node, on the transport's connection. Its metadata names the
// cluster, both nodes, and the caller's boot number. The server accepts it with an empty
// message. Each further message is a google.protobuf.BytesValue with any number of records:
//
//	request   id(8) length(4) | operation(1) group(8) hash of the founders(4) body
//	answer    id(8) length(4) | status(1) body
//
// On a second stream the server sends its decisions, in the same format as the ledger file.
package rsm
