package machine

import (
	"fmt"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// A group is closed to clients while it loads keys from elsewhere, or while its keys must not change. Shards of a
// closed group do not move. In this file, a "follower" is the process that feeds a standby cluster, not a Raft
// follower.
//
//	reason   keys at Close  clients      who writes                    clock
//	restore  none           are refused  Load                          runs
//	follow   none           are refused  Load                          is held
//	import   none           may read     Load, and the Redis importer  is held
//	freeze   are kept       are refused  nobody                        runs
//
// In the table, Load is the command that writes loaded records.
//
// While a group follows or imports, its clock is held behind the time of the data source. The source may extend a key's
// TTL just before it expires, and with a running clock the key would expire here before that update arrives.
//
// A round is a fencing token. A writer numbers its commands with increasing rounds, and the group refuses a command
// whose round is outdated.

// Reason says why a group is closed. The numbers are those of flotillav1.Closure_Reason.
type Reason byte

// The reasons. All but ForRestore need level 4.
const (
	ForRestore Reason = 0
	ForFollow  Reason = 1
	ForImport  Reason = 2
	ForFreeze  Reason = 3
)

// holdsClock reports whether closing a group for this reason holds its clock back.
func (r Reason) holdsClock() bool { return r == ForFollow || r == ForImport }

// ClosedState says why a group is closed. It is the zero value if the group is open.
type ClosedState struct {
	// Name is the name of the backup, follower or import.
	Name   string
	Reason Reason
	// Until is the upper limit of the group's time in Unix milliseconds, or 0 if the clock is not held.
	Until int64
	// CompleteUntil is the time up to which the group has all data of its source, by the group's clocks. It is 0 before the
	// first Hold.
	CompleteUntil int64
	// LastHoldTime is the stamp of the entry that carried the last Hold.
	LastHoldTime int64
	// Round is the highest round that a Load has used or that Close has granted.
	Round uint64
	// OpensSoon is true once an Open with the mode OpenSoon has been applied. It is set only for ForImport.
	OpensSoon bool
	// Standby describes the replication from the source cluster. It is set only for ForFollow, from level 5 on.
	Standby Standby
}

// roundsPerGrant is the size of the range of rounds that Close grants to a follower. Package backup subdivides it.
const roundsPerGrant = 1 << 36

// holdRoundsBehind is how far a Hold's round may lag behind the group's, because a Load that was sent after the Hold
// can be applied before it.
const holdRoundsBehind = 1 << 20

// Close closes the group. Except for a freeze, the group must be empty. Close is idempotent, except that each Close
// with ForFollow raises the round, which fences off earlier followers. It needs level 2.
//
// The name of a freeze records its phase, such as protocol.Frozen. From level 5 on, Close can change that name while
// the group stays frozen.
type Close struct {
	// Name is the name of the backup, follower, import or freeze.
	Name string
	// DryRun only checks whether the group could be closed, and changes nothing.
	DryRun bool
	Reason Reason
	// Until is the initial ClosedState.Until. It must be positive if the reason holds the clock, and 0 otherwise.
	Until int64
}

// Hold raises the limit of a held clock, and records how far the group lags behind its source. It needs level 4.
type Hold struct {
	// Name must equal the name for which the group is closed.
	Name string
	// Until is the new ClosedState.Until. It is ignored if the current limit is later.
	Until int64
	// Lag is in milliseconds. It is negative if the lag is unknown.
	Lag int64
	// If Round is not 0, the group refuses the command once a newer follower has taken over.
	Round uint64
	// Standby must be the zero value below level 5.
	Standby StandbyReport
}

// Open reopens a closed group. The field Mode determines what happens to its keys.
type Open struct {
	// Name must equal the name for which the group is closed.
	Name string
	Mode OpenMode
	// If Round is not 0, the group refuses the command once it has seen a higher Load.Round. This keeps a replaced
	// follower from opening the group while its successor is still writing. It needs level 4.
	//
	// For an import, the mode OpenSoon needs exactly the group's round, and OpenCleared needs a round other than 0.
	// After OpenSoon the group refuses to delete its keys. So an import cannot be both completed and abandoned.
	Round uint64
}

// OpenMode is the mode of an Open command.
type OpenMode byte

// The ways to open a group.
const (
	// OpenEmpty cancels a restore that has not begun. It is refused if the group has keys.
	OpenEmpty OpenMode = 0
	// OpenRestored opens the group with the restored keys.
	OpenRestored OpenMode = 1
	// OpenCleared abandons the restore and deletes all keys.
	OpenCleared OpenMode = 2
	// OpenSoon leaves the group closed, and records that all groups have loaded their data. Every group must apply it
	// before the first one opens.
	OpenSoon OpenMode = 3
	// OpenThawed ends a freeze. A frozen group accepts no other mode, and other groups refuse this one. It needs level
	// 4.
	OpenThawed OpenMode = 4
)

func (*Close) isCommand() {}
func (*Hold) isCommand()  {}
func (*Open) isCommand()  {}

// CapTime caps a time at Until if the clock is held.
func (c *ClosedState) CapTime(time int64) int64 {
	if c.Until != 0 {
		return min(time, c.Until)
	}
	return time
}

// Frozen reports whether the group is frozen.
func (c *ClosedState) Frozen() bool { return c.Reason == ForFreeze }

// IsLoading reports whether the group is closed for a restore, a follower or an import. The records of a large value may
// then arrive in any order.
func (c *ClosedState) IsLoading() bool { return c.Name != "" && !c.Frozen() }

// String says what the group is closed for.
func (c *ClosedState) String() string {
	switch c.Reason {
	case ForFollow:
		return fmt.Sprintf("the cluster is a standby (%s)", c.Name)
	case ForImport:
		return fmt.Sprintf("a Redis is being imported (%s)", c.Name)
	case ForFreeze:
		return "the cluster is frozen"
	}
	return fmt.Sprintf("backup %s is being restored", c.Name)
}

// refusal returns the answer to a client's request while the group is closed.
func (c *ClosedState) refusal() *Answer {
	switch c.Reason {
	case ForFollow:
		return Refuse(CodeUnavailable, c.String()+": it serves after flotilla take-over")
	case ForImport:
		if c.OpensSoon {
			// Avoid READONLY here. Some clients react to it by retrying a whole pipeline, and groups that are already
			// open have applied part of that pipeline.
			return Refuse(CodeBusy, c.String()+": the cluster takes writes in a moment")
		}
		return &Answer{Refused: CodeInvalid, ReadOnly: true, Message: protocol.ReadOnlyPrefix + c.String() + ": the cluster takes writes when that is finished"}
	case ForFreeze:
		return Refuse(CodeUnavailable, "the cluster is "+freezeText(c.Name))
	}
	return Refuse(CodeUnavailable, c.String()+": the cluster serves when that is complete")
}

// freezeText is a deliberate copy of protocol.FreezeText, which reports show and which may be reworded. This one is a
// part of answers, so it is frozen.
func freezeText(name string) string {
	if successor, replaced := protocol.Successor(name); replaced {
		return "frozen, because cluster " + successor + " has replaced it"
	}
	switch name {
	case protocol.Exported:
		return "frozen, because it was exported to a Redis"
	case protocol.Thawing:
		return "frozen until flotilla freeze --undo has finished"
	}
	return "frozen for a switch to another cluster"
}

// refuseSuperseded returns the answer to a command with an outdated round.
func (c *ClosedState) refuseSuperseded() *Answer {
	return refuseInvalid("another process has taken over writing for %s", c.Name)
}

// refuseCompleted returns the answer to a command that would delete imported or restored keys after OpenSoon.
func (c *ClosedState) refuseCompleted() *Answer {
	return refuseInvalid("%s is complete, and keeps its keys", c.Name)
}

// RefuseRead returns the refusal of a read or a watch, nil if the group serves it.
func (c *ClosedState) RefuseRead() *Answer {
	if c.Name == "" || c.Reason == ForImport {
		return nil
	}
	return c.refusal()
}

// RefuseWrite returns the refusal of a write in session s, or nil if the group accepts it.
func (c *ClosedState) RefuseWrite(s Session) *Answer {
	if c.Name == "" {
		return nil
	}
	if c.Reason == ForImport && protocol.IsImportClient(c.Name, s.ID.Client) {
		return nil
	}
	return c.refusal()
}

// Refuse returns the refusal of a command, or nil if the group accepts it. The commands that release a transaction's
// locks are always accepted.
func (c *ClosedState) Refuse(command Command) *Answer {
	if c.Name == "" {
		return nil
	}
	switch command := command.(type) {
	case *Write:
		return c.RefuseWrite(command.Session)
	case *Frame:
		return c.RefuseWrite(command.Session)
	case *Insert:
		return c.refusal()
	case *Decide:
		return c.refusePrograms(command.Programs, command.Session)
	case *ProgramBatch:
		return c.refusePrograms(command.Programs, Session{})
	case *Prepare:
		// During an import, leaders send Prepare in their own sessions, so a participant cannot tell whether it belongs
		// to the import. It relies on the transaction's home group to refuse other clients. That is safe after the
		// first Hold, which shows that all groups are closed.
		if c.Reason != ForImport || c.CompleteUntil == 0 {
			return c.refusal()
		}
	case *Outcome:
		if c.Reason != ForImport && c.Reason != ForFreeze {
			return c.refusal()
		}
	}
	return nil
}

// refusePrograms returns the first refusal that RefuseWrite gives for the session of a program. If there are no
// programs, it checks fallback instead.
func (c *ClosedState) refusePrograms(programs []ProgramAnswer, fallback Session) *Answer {
	if len(programs) == 0 {
		return c.RefuseWrite(fallback)
	}
	for i := range programs {
		if a := c.RefuseWrite(programs[i].Session); a != nil {
			return a
		}
	}
	return nil
}

func (m *Machine) applyClose(b *statestore.Batch, c *Close) (*Answer, error) {
	closed := &m.state.Closed
	mayRename := c.Reason == ForFreeze && m.state.Level >= protocol.Level5
	isDryRunWithoutFreeze := c.DryRun && !closed.Frozen()
	switch {
	case m.state.Level < protocol.Level2 || c.Name == "":
		return refuseInvalid("the group has not got the feature level for restoring backups"), nil
	case c.Reason != ForRestore && m.state.Level < protocol.Level4:
		return Refuse(CodeBusy, fmt.Sprintf("group %d has not got feature level %d yet", m.group, protocol.Level4)), nil
	case c.Reason > ForFreeze || c.Until < 0 || c.Reason.holdsClock() != (c.Until > 0):
		return refuseInvalid("a group cannot be closed for reason %d until %d", c.Reason, c.Until), nil
	case closed.Name == c.Name && (closed.Reason == c.Reason || isDryRunWithoutFreeze):
		return &Answer{Restored: m.state.RestoredBackup == c.Name, Round: closed.grantRounds(c)}, nil
	case mayRename && closed.Frozen() && protocol.MayRenameFreeze(closed.Name, c.Name):
		// The group stays frozen, under the new name.
	case closed.Name != "":
		return refuseInvalid("%v", closed), nil
	case mayRename && (c.Name == protocol.Thawing || c.Name == protocol.Exported):
		// A delayed copy of a rename must not freeze a group that serves again.
		return new(Answer), nil
	case c.Reason != ForFreeze:
		if a, err := m.refuseUnlessEmpty(b, c); a != nil || err != nil {
			return a, err
		}
	}
	if !c.DryRun {
		m.state.Closed = ClosedState{Name: c.Name, Reason: c.Reason, Until: c.Until}
		if c.Reason != ForFreeze {
			m.state.RestoredBackup = ""
			m.state.FollowedArchive = ""
		}
	}
	return &Answer{Round: closed.grantRounds(c)}, nil
}

// grantRounds reserves a fresh range of rounds for a follower, and returns the first round. It returns 0 for a dry run,
// and for reasons other than ForFollow.
func (c *ClosedState) grantRounds(command *Close) uint64 {
	if command.Reason != ForFollow || command.DryRun {
		return 0
	}
	c.Round = (c.Round/roundsPerGrant + 1) * roundsPerGrant
	return c.Round
}

// refuseUnlessEmpty returns a refusal if the group has keys, or may get some from a transaction.
func (m *Machine) refuseUnlessEmpty(b *statestore.Batch, c *Close) (*Answer, error) {
	nonEmpty, err := m.nonEmptyShards(b)
	switch {
	case err != nil:
		return nil, err
	case len(nonEmpty) > 0 && m.state.RestoredBackup == c.Name && c.Reason == ForRestore:
		return refuseInvalid("backup %s is already restored", c.Name), nil
	case len(nonEmpty) > 0 && !nonEmpty[0].State.Serves() && m.state.Level >= protocol.Level7:
		return refuseInvalid("shard %d has keys in the copy of a move (if they were just deleted, try again in a few seconds)", nonEmpty[0].ID), nil
	case len(nonEmpty) > 0 && m.state.Level >= protocol.Level8:
		return refuseContent(b, nonEmpty)
	case len(nonEmpty) > 0:
		return refuseInvalid("shard %d has keys", nonEmpty[0].ID), nil
	case len(m.txns.intents) > 0 && c.Reason != ForRestore:
		// ForRestore is exempt from this check, because its released behaviour must not change.
		return Refuse(CodeBusy, "transactions are under way"), nil
	}
	return nil, nil
}

// nonEmptyShards returns the shards that store any keys or pages.
func (m *Machine) nonEmptyShards(b *statestore.Batch) (nonEmpty []*Shard, err error) {
	for _, sh := range m.sortedShards {
		if sh.State == ShardAbsent {
			continue
		}
		empty, err := sh.isEmpty(b)
		if err != nil {
			return nil, err
		}
		if !empty {
			nonEmpty = append(nonEmpty, sh)
		}
	}
	return nonEmpty, nil
}

func (m *Machine) applyHold(c *Hold) *Answer {
	closed := &m.state.Closed
	if closed.Name != c.Name || !closed.Reason.holdsClock() {
		a := refuseInvalid("the group is not closed for %s", c.Name)
		// Tell the caller whether the load was completed rather than abandoned.
		a.Restored = c.Name != "" && m.state.RestoredBackup == c.Name
		return a
	}
	if c.Round != 0 && c.Round < closed.Round && closed.Round-c.Round > holdRoundsBehind {
		return closed.refuseSuperseded()
	}
	closed.Until = max(closed.Until, c.Until)
	closed.LastHoldTime = m.stamp
	if m.tracksStandby() {
		closed.Standby.update(c.Standby)
	}
	if c.Lag >= 0 || closed.CompleteUntil == 0 {
		closed.CompleteUntil = max(1, m.stamp-max(0, c.Lag))
	}
	return &Answer{Restored: m.state.RestoredBackup == c.Name, Floor: m.floor}
}

func (m *Machine) applyOpen(b *statestore.Batch, c *Open) (*Answer, error) {
	closed := &m.state.Closed
	opensForEarlierImport := c.Mode == OpenSoon && c.Round > closed.Round
	clearsForEarlierImport := c.Mode == OpenCleared && c.Round == 0
	switch {
	case closed.Name == "":
		return &Answer{Restored: c.Round != 0 && m.state.RestoredBackup == c.Name}, nil
	case closed.Name != c.Name, m.state.Level >= protocol.Level4 && closed.Frozen() != (c.Mode == OpenThawed):
		return refuseInvalid("%v", closed), nil
	case c.Round != 0 && c.Round < closed.Round:
		return closed.refuseSuperseded(), nil
	case closed.OpensSoon && (c.Mode == OpenCleared || c.Mode == OpenEmpty):
		return closed.refuseCompleted(), nil
	case c.Mode == OpenCleared && closed.Reason == ForRestore && m.state.RestoredBackup == c.Name && m.state.Level >= protocol.Level5:
		a := closed.refuseCompleted()
		a.Restored = true
		return a, nil
	case closed.Reason == ForImport && (opensForEarlierImport || clearsForEarlierImport):
		// The command belongs to an earlier import.
		return closed.refuseSuperseded(), nil
	case c.Mode == OpenSoon:
		m.state.RestoredBackup = c.Name
		closed.OpensSoon = closed.Reason == ForImport
		m.state.FollowedArchive = closed.Standby.Source
		return &Answer{Restored: c.Round != 0}, nil
	case c.Mode != OpenRestored && !closed.Frozen():
		if a, err := m.ensureEmpty(b, c); a != nil || err != nil {
			return a, err
		}
	}
	m.state.Closed = ClosedState{}
	return new(Answer), nil
}

// ensureEmpty deletes the group's keys, or for OpenEmpty checks that there are none. It returns a refusal if it fails.
func (m *Machine) ensureEmpty(b *statestore.Batch, c *Open) (*Answer, error) {
	if len(m.txns.intents) > 0 && m.state.Closed.Reason == ForImport {
		// Pending intents could write keys after the deletion.
		return Refuse(CodeBusy, "transactions are under way"), nil
	}
	nonEmpty, err := m.nonEmptyShards(b)
	if err != nil {
		return nil, err
	}
	for _, sh := range nonEmpty {
		if c.Mode == OpenEmpty {
			return refuseInvalid("shard %d has a part of backup %s", sh.ID, c.Name), nil
		}
		if a, err := m.clearShard(b, sh); err != nil || a.Refused != CodeOK {
			return a, err
		}
	}
	return nil, nil
}

// clearShard deletes all keys of a shard with an internal write.
//
// If a client waits for the current command, m.scratch provides one preallocated answer for it. The internal write must
// not use up that answer, so scratch.hasWaiter is false while it runs.
func (m *Machine) clearShard(b *statestore.Batch, sh *Shard) (*Answer, error) {
	hadWaiter := m.scratch.hasWaiter
	m.scratch.hasWaiter = false
	defer func() { m.scratch.hasWaiter = hadWaiter }()
	a, err := m.applyWrite(b, &Write{Shard: sh.ID, Ops: []Op{{Kind: OpClear, ReplacesEtcd: true}}})
	if err != nil {
		return nil, err
	}
	return &Answer{Refused: a.Refused, Message: a.Message}, nil
}
