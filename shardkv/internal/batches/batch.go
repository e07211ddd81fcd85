package batches

import (
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// A batch runs no further program once its changes or its memory exceed these sizes.
const (
	batchChangesMax = 6 << 20
	batchMemoryMax  = 32 << 20
)

// changeBytesMax limits the total size of the changes and replies of a program or a batch, which must fit into one log
// command.
const changeBytesMax = limits.CommandBytesMax - commandOverheadBytes

// Upper bounds on the encoding overhead of a log command, and of each change in it.
const (
	commandOverheadBytes = 64 << 10
	changeOverheadBytes  = 64
)

// Batch is a set of programs that take effect together.
type Batch struct {
	Programs []*Program
	// FirstBatchAt is when the leader ran its first writing program, in Unix milliseconds.
	FirstBatchAt int64
	// IsImport is true during an import from Redis. A program that may write is then refused as soon as one of its
	// commands returns an error.
	IsImport bool
	// Memory is the batch's memory reservation. The caller releases it when the batch has ended.
	Memory admit.Claim
	// CrossGroupState is used only if a program uses keys of other groups.
	CrossGroupState
	// Frames is set when a batch of frames runs.
	Frames *Frames
}

// Keys gives a batch access to stored keys, and to the state of its group.
type Keys interface {
	// Read returns a key as the node knows it. This may be out of date: the state machine checks it when the batch
	// is applied.
	Read(name []byte) (keyspace.Stored, ReadOutcome, error)
	Shard(name []byte) shardmap.ShardID
	// Serves reports whether the group serves a shard.
	Serves(shardmap.ShardID) bool
	// IsInHigherGroup reports whether a group with a higher ID serves a shard.
	IsInHigherGroup(shardmap.ShardID) bool
	// Level is the feature level of the group.
	Level() uint32
}

// ReadOutcome is the outcome of Keys.Read.
type ReadOutcome byte

// The outcomes of reading a key.
const (
	// KeyNeedsFetch means that the node does not have the key, so the batch must fetch it.
	KeyNeedsFetch ReadOutcome = iota
	// KeyBusy means that another batch holds the key.
	KeyBusy
	// KeyQuarantined means that no program may read the key. An error would fail the batch's other programs too.
	KeyQuarantined
	// KeyRead means that the key was read. It may not exist.
	KeyRead
)

// Result is the outcome of running a batch.
type Result struct {
	// DonePrograms lists the programs that were refused, or that take effect with Entry.
	DonePrograms []*Program
	// Entry has the reads, changes and replies of the programs in DonePrograms.
	Entry      *machine.ProgramBatch
	Unfinished []UnfinishedProgram
	// LacksKeys means that the run has ended early, because a program uses keys that the batch does not have.
	LacksKeys bool
}

// UnfinishedProgram is a program that this batch cannot commit.
type UnfinishedProgram struct {
	*Program
	Reason Reason
	// Err is set for ReadFailed.
	Err error
	// Prefix is set for NeedsListing.
	Prefix []byte
	// Step is set for NeedsListing if SCAN needs the keys.
	Step *keyspace.Step
	// Messages is set for NeedsReceivers.
	Messages []keyspace.Message
	// AnswerBytes is set for NeedsAnswerMemory.
	AnswerBytes int
	// Refusal and TornName are set for PageMissing. TornName is the stored name of the value.
	Refusal  *machine.Answer
	TornName []byte
}

// Reason is why a batch cannot commit a program.
type Reason byte

// The reasons.
const (
	// NextBatch means that the program runs again in the next batch.
	NextBatch Reason = iota
	// UsesOtherGroups means that the program runs again as a transaction, provided that this group can be its home.
	UsesOtherGroups
	// ShardNotServed means that the group no longer serves the program's shard.
	ShardNotServed
	// NeedsListing means that the program runs again once the keys with Prefix are listed.
	NeedsListing
	// NeedsReceivers means that the program runs again once the subscribers for Messages are counted.
	NeedsReceivers
	// NeedsAnswers means that the program runs again once its Questions are resolved.
	NeedsAnswers
	// NeedsAnswerMemory means that the program runs again once there is memory for its answer.
	NeedsAnswerMemory
	// ReadFailed means that a key could not be read. The program fails with Err.
	ReadFailed
	// PageMissing means that the program has found a page missing too often. It fails with Refusal.
	PageMissing
)

// Run runs the programs of a batch in order. Each sees the changes of the earlier ones. Programs that have timed out
// are skipped.
func (b *Batch) Run(interpreter *Interpreter, keys Keys, now int64) (r Result) {
	if len(b.Programs) > 0 && b.Programs[0].IsFrame() {
		return b.runFrames(interpreter, keys, now)
	}
	source := &source{batch: b, keys: keys}
	env := interpreter.NewEnv(source, now, &b.Memory)
	b.prepare(env, keys)
	defer func() { b.MixesSnapshots = b.MixesSnapshots || source.readLocally }()
	entryBytes := 0
	for i, p := range b.Programs {
		if entryBytes > batchChangesMax || env.Space.Memory() > batchMemoryMax {
			r.postpone(b.Programs[i:])
			break
		}
		if !p.Begin() {
			continue
		}
		source.program = p
		isValid := interpreter.Run(p, env)
		if !isValid && env.Space.Short() {
			// Wait for more memory only if the program ran first. Otherwise it may fit at the start of the next batch.
			if len(r.DonePrograms) == 0 {
				p.MissingMemoryBytes = b.Memory.RefusedBytes()
			}
			env.Space.Undo()
			r.postpone(b.Programs[i:])
			break
		}
		if !isValid {
			r.Unfinished = append(r.Unfinished, source.diagnose(p, env.Space))
			r.LacksKeys = true
			env.Space.Undo()
			r.Entry = b.buildEntry(env.Space, r.DonePrograms, keys)
			r.lookAhead(interpreter, env, source, b.Programs[i:])
			return r
		}
		switch {
		case p.IsRefused() && p.ShrinkScans():
			r.Unfinished = append(r.Unfinished, UnfinishedProgram{Program: p})
		case b.writesOtherGroups(p, keys):
			r.Unfinished = append(r.Unfinished, UnfinishedProgram{Program: p, Reason: UsesOtherGroups})
		case len(r.DonePrograms) > 0 && entryBytes+p.size() > changeBytesMax:
			env.Space.Undo()
			r.postpone(b.Programs[i:])
			r.Entry = b.buildEntry(env.Space, r.DonePrograms, keys)
			return r
		case p.AnswerMemory != nil && !p.AnswerMemory.FitsAnswer(p.answerBytes()):
			r.Unfinished = append(r.Unfinished, UnfinishedProgram{Program: p, Reason: NeedsAnswerMemory, AnswerBytes: p.answerBytes()})
			// Count the discarded work too, so that the batch ends soon.
			entryBytes += p.size()
			p.Answer = nil
			p.changes = nil
		default:
			r.DonePrograms = append(r.DonePrograms, p)
			entryBytes += p.size()
			if !p.IsRefused() {
				p.PublishedMessages = env.Space.Keep()
				continue
			}
		}
		env.Space.Undo()
	}
	r.Entry = b.buildEntry(env.Space, r.DonePrograms, keys)
	return r
}

// prepare configures env for the group and the batch.
func (b *Batch) prepare(env *Env, keys Keys) {
	env.Level = keys.Level()
	env.LeadsSince = b.FirstBatchAt
	env.Replays = b.IsImport
	// The transactions of the Go client use few elements, which may be anywhere in a large collection.
	areAllChecked := !slices.ContainsFunc(b.Programs, func(p *Program) bool { return !p.HasCheckedCommands })
	if b.IsImport || areAllChecked {
		env.Space.ExpectScattered()
	}
	// Only a script can choose its writes by a listing. It also needs the listed keys, because without them it may stop at
	// the first that it reads, and take a run for each.
	if len(b.Programs) == 1 && b.Programs[0].ReadsSnapshot && !b.Programs[0].hasScript() {
		keyspace.TrustListings(env.Space)
	}
}

// postpone defers programs to the next batch.
func (r *Result) postpone(programs []*Program) {
	for _, p := range programs {
		r.Unfinished = append(r.Unfinished, UnfinishedProgram{Program: p})
	}
}

// lookAhead does a dry run of the remaining programs after programs[0] has missed keys, to discover which keys they
// need. Each program sees the changes of the earlier ones. So workers that pop jobs from one queue discover different
// keys, as they will in the real run. All results are discarded.
func (r *Result) lookAhead(interpreter *Interpreter, env *Env, source *source, programs []*Program) {
	if len(programs) == 1 {
		return
	}
	interpreter.Run(programs[0], env)
	env.Space.Take()
	for i, p := range programs[1:] {
		if env.Space.Short() || env.Space.Memory() > batchMemoryMax {
			r.postpone(programs[1+i:])
			return
		}
		u := UnfinishedProgram{Program: p}
		source.program = p
		if !interpreter.Run(p, env) {
			u = source.diagnose(p, env.Space)
		}
		r.Unfinished = append(r.Unfinished, u)
		env.Space.Take()
	}
}

// writesOtherGroups reports whether a program has written a key of another group that this batch cannot commit. That
// is so if the batch is not prepared for other groups, or if the key's group has a higher ID. Only a write without a
// read can cause this. writesOtherGroups adds all written keys of other groups to p.Keys.
func (b *Batch) writesOtherGroups(p *Program, keys Keys) (found bool) {
	for i := range p.changes {
		key := p.changes[i].Key
		shard := keys.Shard(key)
		if keys.Serves(shard) {
			continue
		}
		p.AddKey(key)
		if b.Fetched == nil || keys.IsInHigherGroup(shard) {
			p.CrossesGroups = true
			found = true
		}
	}
	return found
}

// source is the keyspace.Source from which the running program of a batch reads.
type source struct {
	batch   *Batch
	keys    Keys
	program *Program
	// blockedKeys has the keys that could not be read although the node has them, with the reason.
	blockedKeys map[string]ReadOutcome
	// readLocally is true if any key was not taken from Batch.Fetched.
	readLocally bool
}

// Load implements keyspace.Source.
func (x *source) Load(name []byte) (keyspace.Stored, bool, error) {
	if stored, exists := x.batch.Fetched[string(name)]; exists || !IsKey(name) {
		return stored, true, nil
	}
	if x.program != nil && x.program.ReadsSnapshot {
		stored, known := x.guess(name)
		return stored, known, nil
	}
	stored, outcome, err := x.keys.Read(name)
	x.readLocally = true
	if outcome == KeyBusy || outcome == KeyQuarantined {
		if x.blockedKeys == nil {
			x.blockedKeys = make(map[string]ReadOutcome)
		}
		x.blockedKeys[string(name)] = outcome
	}
	return stored, err != nil || outcome == KeyRead, err
}

// guess implements CrossGroupState.MayGuess. It guesses no page, which might not fit a record from the snapshot.
func (x *source) guess(name []byte) (_ keyspace.Stored, known bool) {
	if !x.batch.MayGuess || keyname.IsHidden(name) {
		return keyspace.Stored{}, false
	}
	stored, outcome, err := x.keys.Read(name)
	if err != nil || outcome != KeyRead {
		return keyspace.Stored{}, false
	}
	x.program.AddKey(name)
	x.batch.HasGuessed = true
	return stored, true
}

// List implements keyspace.Lister.
func (x *source) List(prefix []byte) (names [][]byte, known bool) {
	names, known = x.program.Listings[string(prefix)]
	return names, known
}

// Page implements keyspace.Pager.
func (x *source) Page(step keyspace.Step) (_ keyspace.NamePage, known bool) {
	return x.program.page(step)
}

// Receivers implements keyspace.Audience.
func (x *source) Receivers(m *keyspace.Message) (n int, known bool) {
	n, known = x.program.SubscriberCounts[channelOf(m)]
	return n, known || x.program.countRounds >= countRoundsMax
}

// Limits on the runs of a program that finds a page missing. The usual cause is a concurrent write.
const (
	// missingPageRetriesMax applies to runs that rule that cause out sooner or later. In its own group, the leader makes
	// other writes to the program's keys wait. Keys of other groups are read from one snapshot. If the page is still
	// missing, it is lost.
	missingPageRetriesMax = 16
	// tornRunsMax applies to all runs. Beyond it, the client has to try again, if it still waits.
	tornRunsMax = 256
)

// RefuseBroken returns the answer to a program that needs a lost page of the value with the given stored name.
func RefuseBroken(name []byte) *machine.Answer {
	const nameBytesMax = 200
	return &machine.Answer{Refused: machine.CodeInvalid, Damaged: true, Message: protocol.DamagedPrefix + "a part of the value of " +
		keyname.Text(name[:min(len(name), nameBytesMax)]) + " is lost: delete the key, and restore it from a backup"}
}

// noteTorn counts a run that has found a page missing. It returns the answer if the program must not run again.
func (x *source) noteTorn(p *Program, space *keyspace.Space) *machine.Answer {
	// Counting a conflict makes the next batch read a consistent snapshot.
	p.ConflictCount++
	p.tornRuns++
	switch {
	case x.batch.Fetched == nil:
		p.missingPageRuns++
		p.useOwnersOfLostPages(space)
	case !x.batch.MixesSnapshots && !x.readLocally:
		p.missingPageRuns++
	}
	switch {
	case p.missingPageRuns > missingPageRetriesMax && !x.batch.IsImport: // During an import, the page may still arrive.
		return RefuseBroken(space.TornName())
	case p.tornRuns > tornRunsMax:
		return machine.Refuse(machine.CodeBusy, "a large value has changed each time that it was read, or is damaged: see flotilla verify")
	}
	return nil
}

// useOwnersOfLostPages adds the keys with missing pages to p.Keys, so that the leader holds back other writes to
// them.
func (p *Program) useOwnersOfLostPages(space *keyspace.Space) {
	for _, r := range space.Reads() {
		if r.Page && r.Version == 0 {
			p.AddKey(keyname.Owner(r.Key))
		}
	}
}

// diagnose determines why a program could not finish. It adds the undeclared keys that the program needs to p.Keys.
func (x *source) diagnose(p *Program, space *keyspace.Space) UnfinishedProgram {
	if err := space.Err(); err != nil {
		return UnfinishedProgram{Program: p, Reason: ReadFailed, Err: err}
	}
	if prefix, found := space.Unlisted(); found {
		return UnfinishedProgram{Program: p, Reason: NeedsListing, Prefix: prefix, Step: keyspace.UnlistedStep(space)}
	}
	if messages := space.Uncounted(); len(messages) > 0 && len(space.Missing()) == 0 {
		return UnfinishedProgram{Program: p, Reason: NeedsReceivers, Messages: messages}
	}
	if p.Questions.HasOpen() && len(space.Missing()) == 0 {
		return UnfinishedProgram{Program: p, Reason: NeedsAnswers}
	}
	if space.Torn() {
		if refusal := x.noteTorn(p, space); refusal != nil {
			return UnfinishedProgram{Program: p, Reason: PageMissing, Refusal: refusal, TornName: space.TornName()}
		}
	}
	for _, name := range space.Missing() {
		p.AddKey(name)
		if p.ReadsSnapshot {
			continue
		}
		switch x.blockedKeys[string(name)] {
		case KeyBusy:
			continue
		case KeyQuarantined:
			return UnfinishedProgram{Program: p, Reason: ReadFailed, Err: machine.QuarantineError{Shard: x.keys.Shard(name)}}
		}
		if x.keys.Shard(name) == p.Shard {
			return UnfinishedProgram{Program: p, Reason: ShardNotServed}
		}
		p.CrossesGroups = true
	}
	if p.CrossesGroups && (!p.ReadsSnapshot || len(space.Missing()) == 0) {
		x.batch.noteLackingKeys(p)
		return UnfinishedProgram{Program: p, Reason: UsesOtherGroups}
	}
	return UnfinishedProgram{Program: p}
}
