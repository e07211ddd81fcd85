package machine

import (
	"fmt"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// A group is closed while its keys come from elsewhere, or must not change. Shards of a closed group do not move.
//
//	reason   keys at Close  clients           who writes            clock
//	restore  none           are refused       Load                  runs
//	follow   none           are refused       Load                  is held
//	import   none           may read          Load, and the import  is held
//	freeze   stay           are refused       nobody                runs
//
// The source of a follower or an import may renew a key just before it expires. If the clock was not held behind the
// source's time, the key would expire here before the renewal arrives.

// Reason says why a group is closed. The numbers are those of flotillav1.Closure_Reason.
type Reason byte

// The reasons. All but ForRestore need level 4.
const (
	ForRestore Reason = 0
	ForFollow  Reason = 1
	ForImport  Reason = 2
	ForFreeze  Reason = 3
)

// holdsClock reports whether a group that is closed for this reason has a held clock.
func (r Reason) holdsClock() bool { return r == ForFollow || r == ForImport }

// Closure says why a group is closed. It is the zero value if the group is open.
type Closure struct {
	For      string // names the backup, follower or import
	Why      Reason
	Until    int64  // the group's time does not pass this (unix ms); 0 if the clock is not held
	Reached  int64  // the group has all that its source had then, by the group's clocks; 0 before the first Hold
	Reported int64  // the stamp of the last Hold
	Round    uint64 // the highest Load.Round so far, or what Close has granted
	Opens    bool   // OpenSoon has come. It is kept only for ForImport
	// Standby is set only for ForFollow, from level 5 on.
	Standby Standby
}

// roundsOfGrant is how many rounds a follower gets with Close. Package backup divides them further.
const roundsOfGrant = 1 << 36

// holdRoundsBehind is by how many rounds the loads of a follower may overtake its Hold.
const holdRoundsBehind = 1 << 20

// Close closes the group. Unless it freezes the group, the group must hold no keys. Repeated, it succeeds and changes
// nothing, except that each Close for a follower raises the round, which shuts out earlier ones. It needs level 2.
// From level 5 on it also renames a freeze; see protocol.Frozen.
type Close struct {
	For   string
	Check bool // change nothing, only answer
	Why   Reason
	Until int64 // see Closure; positive if the reason holds the clock
}

// Hold lets a held clock go further, and reports how far the group is behind its source. It needs level 4.
type Hold struct {
	For   string
	Until int64 // it has no effect on the clock if the group has a later one
	Lag   int64 // ms; below 0 if it is not known
	// Round, unless it is 0, makes the group refuse if a later follower has begun.
	Round uint64
	// Standby must be the zero value below level 5.
	Standby StandbyReport
}

// Open ends what Close has begun. How says what becomes of the keys.
type Open struct {
	For string
	How Opening
	// Round, unless it is 0, makes the group refuse if it has seen a higher Load.Round. So a follower cannot declare
	// complete what its successor is writing. It needs level 4.
	//
	// For an import, OpenSoon needs exactly the group's round, and OpenCleared must have a round. After OpenSoon the
	// group deletes no keys. So an import cannot be both completed and abandoned.
	Round uint64
}

// Opening says when Open opens a group.
type Opening byte

// The ways to open a group.
const (
	OpenEmpty    Opening = 0 // only if it has no keys, because the restore has not begun
	OpenRestored Opening = 1 // the backup is complete
	OpenCleared  Opening = 2 // the restore is given up: delete all keys
	OpenSoon     Opening = 3 // not yet, but all groups have their part. They must know that before the first one opens
	OpenThawed   Opening = 4 // the only way for a frozen group, and for no other. It needs level 4
)

func (*Close) isCommand() {}
func (*Hold) isCommand()  {}
func (*Open) isCommand()  {}

// Limit returns what the group's clock shows when the clocks of its nodes show a time.
func (c *Closure) Limit(time int64) int64 {
	if c.Until != 0 {
		return min(time, c.Until)
	}
	return time
}

// Frozen reports whether the group is frozen.
func (c *Closure) Frozen() bool { return c.Why == ForFreeze }

// String says what the group is closed for.
func (c *Closure) String() string {
	switch c.Why {
	case ForFollow:
		return fmt.Sprintf("the cluster is a standby (%s)", c.For)
	case ForImport:
		return fmt.Sprintf("a Redis is being imported (%s)", c.For)
	case ForFreeze:
		return "the cluster is frozen"
	}
	return fmt.Sprintf("backup %s is being restored", c.For)
}

// refusal is the answer to clients.
func (c *Closure) refusal() *Answer {
	switch c.Why {
	case ForFollow:
		return Refuse(CodeUnavailable, c.String()+": it serves after flotilla take-over")
	case ForImport:
		if c.Opens { // after READONLY some clients repeat a whole pipeline, of which open groups have taken their part
			return Refuse(CodeBusy, c.String()+": the cluster takes writes in a moment")
		}
		return Refuse(CodeInvalid, protocol.ReadOnly+c.String()+": the cluster takes writes when that is finished")
	case ForFreeze:
		return Refuse(CodeUnavailable, "the cluster is "+protocol.FreezeText(c.For))
	}
	return Refuse(CodeUnavailable, c.String()+": the cluster serves when that is complete")
}

// superseded is the answer to a command of an earlier round.
func (c *Closure) superseded() *Answer {
	return refused("another process has taken over writing for %s", c.For)
}

// complete is the answer to a command that would delete keys of an import or a restore after OpenSoon.
func (c *Closure) complete() *Answer { return refused("%s is complete, and keeps its keys", c.For) }

// RefuseRead returns the refusal of a read or a watch, nil if the group serves it.
func (c *Closure) RefuseRead() *Answer {
	if c.For == "" || c.Why == ForImport {
		return nil
	}
	return c.refusal()
}

// RefuseWrite returns the refusal of a write in a session, nil if the group takes it.
func (c *Closure) RefuseWrite(s Session) *Answer {
	if c.For == "" || c.Why == ForImport && protocol.IsImportClient(c.For, s.ID.Client) {
		return nil
	}
	return c.refusal()
}

// Refuse returns the refusal of a command, nil if the group takes it. Transactions that have locked keys always end.
func (c *Closure) Refuse(command Command) *Answer {
	if c.For == "" {
		return nil
	}
	switch command := command.(type) {
	case *Write:
		return c.RefuseWrite(command.Session)
	case *Frame:
		return c.RefuseWrite(command.Session)
	case *Decide:
		return c.refusePrograms(command.Programs, command.Session)
	case *ProgramBatch:
		return c.refusePrograms(command.Programs, Session{})
	case *Prepare:
		// A leader prepares for the import's commands in a session of its own. The home then refuses what is not the
		// import's. The first Hold says that all groups are closed, so that this is true of every home.
		if c.Why != ForImport || c.Reached == 0 {
			return c.refusal()
		}
	case *Outcome:
		if c.Why != ForImport && c.Why != ForFreeze {
			return c.refusal()
		}
	}
	return nil
}

// refusePrograms judges a command by the programs that it commits, or by its own session if there are none.
func (c *Closure) refusePrograms(programs []ProgramAnswer, own Session) *Answer {
	if len(programs) == 0 {
		return c.RefuseWrite(own)
	}
	for i := range programs {
		if a := c.RefuseWrite(programs[i].Session); a != nil {
			return a
		}
	}
	return nil
}

func (m *Machine) applyClose(b *statestore.Batch, c *Close) (*Answer, error) {
	now := &m.state.Closed
	renames := c.Why == ForFreeze && m.state.Level >= protocol.Level5
	switch {
	case m.state.Level < protocol.Level2 || c.For == "":
		return refused("the group has not got the feature level for restoring backups"), nil
	case c.Why != ForRestore && m.state.Level < protocol.Level4:
		return Refuse(CodeBusy, fmt.Sprintf("group %d has not got feature level %d yet", m.group, protocol.Level4)), nil
	case c.Why > ForFreeze || c.Until < 0 || c.Why.holdsClock() != (c.Until > 0):
		return refused("a group cannot be closed for reason %d until %d", c.Why, c.Until), nil
	case now.For == c.For && (now.Why == c.Why || c.Check && !now.Frozen()):
		return &Answer{Restored: m.state.Restored == c.For, Round: now.grant(c)}, nil
	case renames && now.Frozen() && protocol.MayRenameFreeze(now.For, c.For):
		// The group stays frozen, under the new name.
	case now.For != "":
		return refused("%v", now), nil
	case renames && (c.For == protocol.Thawing || c.For == protocol.Exported):
		return new(Answer), nil // A delayed copy of a rename must not freeze a group that serves again.
	case c.Why != ForFreeze:
		if a, err := m.refuseUnlessEmpty(b, c); a != nil || err != nil {
			return a, err
		}
	}
	if !c.Check {
		m.state.Closed = Closure{For: c.For, Why: c.Why, Until: c.Until}
		if c.Why != ForFreeze {
			m.state.Restored = ""
			m.state.Followed = ""
		}
	}
	return &Answer{Round: now.grant(c)}, nil
}

// grant gives a follower rounds that no other has got from this group, and returns the first. Others get 0.
func (c *Closure) grant(to *Close) uint64 {
	if to.Why != ForFollow || to.Check {
		return 0
	}
	c.Round = (c.Round/roundsOfGrant + 1) * roundsOfGrant
	return c.Round
}

// refuseUnlessEmpty returns a refusal if the group has keys, or may get some from a transaction.
func (m *Machine) refuseUnlessEmpty(b *statestore.Batch, c *Close) (*Answer, error) {
	full, err := m.withKeys(b)
	switch {
	case err != nil:
		return nil, err
	case len(full) > 0 && m.state.Restored == c.For && c.Why == ForRestore:
		return refused("backup %s is already restored", c.For), nil
	case len(full) > 0:
		return refused("shard %d has keys", full[0].ID), nil
	case len(m.txns.intents) > 0 && c.Why != ForRestore: // what a restore does cannot change any more
		return Refuse(CodeBusy, "transactions are under way"), nil
	}
	return nil, nil
}

// withKeys are the shards that hold anything.
func (m *Machine) withKeys(b *statestore.Batch) (full []*Shard, err error) {
	for _, sh := range m.order {
		if sh.State == ShardAbsent {
			continue
		}
		empty, err := sh.isEmpty(b)
		if err != nil {
			return nil, err
		}
		if !empty {
			full = append(full, sh)
		}
	}
	return full, nil
}

func (m *Machine) applyHold(c *Hold) *Answer {
	now := &m.state.Closed
	if now.For != c.For || !now.Why.holdsClock() {
		a := refused("the group is not closed for %s", c.For)
		a.Restored = c.For != "" && m.state.Restored == c.For // it was opened with everything, and not abandoned
		return a
	}
	if c.Round != 0 && c.Round < now.Round && now.Round-c.Round > holdRoundsBehind {
		return now.superseded()
	}
	now.Until, now.Reported = max(now.Until, c.Until), m.stamp
	if m.tracksStandby() {
		now.Standby.update(c.Standby)
	}
	if c.Lag >= 0 || now.Reached == 0 {
		now.Reached = max(1, m.stamp-max(0, c.Lag))
	}
	return &Answer{Restored: m.state.Restored == c.For}
}

func (m *Machine) applyOpen(b *statestore.Batch, c *Open) (*Answer, error) {
	switch now := &m.state.Closed; {
	case now.For == "":
		return &Answer{Restored: c.Round != 0 && m.state.Restored == c.For}, nil
	case now.For != c.For, m.state.Level >= protocol.Level4 && now.Frozen() != (c.How == OpenThawed):
		return refused("%v", now), nil
	case c.Round != 0 && c.Round < now.Round:
		return now.superseded(), nil
	case now.Opens && (c.How == OpenCleared || c.How == OpenEmpty):
		return now.complete(), nil
	case c.How == OpenCleared && now.Why == ForRestore && m.state.Restored == c.For && m.state.Level >= protocol.Level5:
		a := now.complete()
		a.Restored = true
		return a, nil
	case now.Why == ForImport && (c.How == OpenSoon && c.Round > now.Round || c.How == OpenCleared && c.Round == 0):
		return now.superseded(), nil // it was meant for an earlier import
	case c.How == OpenSoon:
		m.state.Restored, now.Opens = c.For, now.Why == ForImport
		m.state.Followed = now.Standby.Source
		return &Answer{Restored: c.Round != 0}, nil
	case c.How != OpenRestored && !now.Frozen():
		if a, err := m.empty(b, c); a != nil || err != nil {
			return a, err
		}
	}
	m.state.Closed = Closure{}
	return new(Answer), nil
}

// empty makes sure that the group opens without keys. It returns a refusal if that cannot be done.
func (m *Machine) empty(b *statestore.Batch, c *Open) (*Answer, error) {
	if len(m.txns.intents) > 0 && m.state.Closed.Why == ForImport { // they would write after the keys are deleted
		return Refuse(CodeBusy, "transactions are under way"), nil
	}
	full, err := m.withKeys(b)
	if err != nil {
		return nil, err
	}
	for _, sh := range full {
		if c.How == OpenEmpty {
			return refused("shard %d has a part of backup %s", sh.ID, c.For), nil
		}
		if a, err := m.clearShard(b, sh); err != nil || a.Refused != CodeOK {
			return a, err
		}
	}
	return nil, nil
}

// clearShard deletes all keys of a shard. A command has room for one answer, and this is not the last.
func (m *Machine) clearShard(b *statestore.Batch, sh *Shard) (*Answer, error) {
	waited := m.scratch.waited
	m.scratch.waited = false
	defer func() { m.scratch.waited = waited }()
	a, err := m.applyWrite(b, &Write{Shard: sh.ID, Ops: []Op{{Kind: OpClear, withEtcds: true}}})
	if err != nil {
		return nil, err
	}
	return &Answer{Refused: a.Refused, Message: a.Message}, nil
}
