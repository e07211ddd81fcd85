package pipeline

import (
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/raft"
)

// This file chooses how many of the waiting commands share the next request, and its form:
//
//	small commands on one shard      a frame, which the lane joins with those of other connections
//	only reads, or plain writes      operations. The lane may bundle them with those of other connections
//	anything else                    Runs, which one leader executes as a program
//
// Operations that return values would lock their keys in several groups, so connections would queue on a common key. Programs
// on such a key share a batch instead.

// Limits of a request with several commands. A write becomes part of a log entry, so its limit is lower than that of a read.
const (
	shardOpsMax        = 1 << 10
	mergeOpsMax        = 4 << 10
	mergeWriteBytesMax = 1 << 20
	mergeReadBytesMax  = 4 << 20
	// MergeRunBytesMax is the limit for commands that change collections. A small element can change a stored page of 2 KiB.
	MergeRunBytesMax = 64 << 10
	// mergeSourceBytesMax limits the total size of script sources. Each call carries its own copy.
	mergeSourceBytesMax = 2 << 20
	// LoggedValueBytesMax is the size of a connection's recent values up to which its reads may travel with its writes. Their
	// replies are then stored by all replicas.
	LoggedValueBytesMax = 4 << 10
)

// A few simple requests in turn cost less than one that combines them, and take about as long. So commands travel in up to
// turnsMax requests for one shard each, or for only reads or only writes. If the alternative is a program across groups, the
// limit is programTurnsMax. Commands that would need more requests share one.
const (
	turnsMax        = 2
	programTurnsMax = 3
)

// plan describes a request for consecutive commands.
type plan struct {
	commands []*command
	frameKey
	load
	// loggedBytes and droppedBytes are for the fields of Request.
	loggedBytes, droppedBytes int
}

// frameKey is what the commands in a frame have in common.
type frameKey struct {
	// group is 0 if the request is no frame.
	group                     raft.GroupID
	isWrite, isRun, hasTrials bool
	timeout                   time.Duration
}

func (p *plan) mayShareFrame() bool { return p.group != 0 && p.loggedBytes == 0 }

// load sums up some commands.
type load struct {
	Size
	values                   int
	kinds                    kinds
	isCrossShard, staysApart bool
}

func (l *load) addCommand(c, first *command) {
	l.Size.add(Size{c.ops, c.Bytes, c.SourceBytes})
	l.values += c.values()
	l.kinds |= c.kind
	l.isCrossShard = l.isCrossShard || c.isCrossShard() || c.Shard != first.Shard
	l.staysApart = l.staysApart || c.StaysApart
}

// fitsRequest reports whether the commands may share a request.
func (l *load) fitsRequest(valueBytes int) bool {
	hasSeveralKinds := l.kinds&(l.kinds-1) != 0
	switch {
	case l.Ops > mergeOpsMax, l.Ops > shardOpsMax && !l.isCrossShard, l.SourceBytes > mergeSourceBytesMax, l.staysApart && hasSeveralKinds:
		return false
	case l.kinds&^kindsOfReads == 0:
		return l.Bytes+l.values*valueBytes <= mergeReadBytesMax
	case l.kinds == kindPlainWrite:
		return l.Bytes <= mergeWriteBytesMax
	}
	return l.Bytes <= MergeRunBytesMax && l.values*min(valueBytes, LoggedValueBytesMax) <= frame.WriteAnswerBytesMax
}

// fitting returns the first commands, as far as they fit one request, and at least one.
func fitting(commands []*command, valueBytes int) []*command {
	var l load
	first := commands[0]
	for i, c := range commands {
		l.addCommand(c, first)
		if i > 0 && (!l.fitsRequest(valueBytes) || c.travelsAlone() || (c.droppedBytes > 0) != (first.droppedBytes > 0)) {
			return commands[:i]
		}
		if c.travelsAlone() || c.endsRequest {
			return commands[:i+1]
		}
	}
	return commands
}

// leading returns the first command, and those directly behind it that are like it.
func leading(commands []*command, isAlike func(a, b *command) bool) []*command {
	for i, c := range commands {
		if !isAlike(commands[0], c) {
			return commands[:i]
		}
	}
	return commands
}

// firstOfFew returns the leading commands if all form at most the given number of such stretches, and otherwise all.
func firstOfFew(commands []*command, stretchesMax int, isAlike func(a, b *command) bool) []*command {
	rest := commands
	for range stretchesMax {
		rest = rest[len(leading(rest, isAlike)):]
	}
	if len(rest) > 0 {
		return commands
	}
	return leading(commands, isAlike)
}

// isOnSameShard reports whether two commands are on one shard, or both on several.
func isOnSameShard(a, b *command) bool {
	return a.isCrossShard() == b.isCrossShard() && (a.isCrossShard() || a.Shard == b.Shard)
}

func hasSameEffect(a, b *command) bool { return a.IsWrite == b.IsWrite }

// planRequest plans the next request for commands that must take effect in the given order.
func (p *Pipeline) planRequest(waiting []*command) (result plan) {
	commands := firstOfFew(beforeHotKey(fitting(waiting, p.options.GuessValueBytes())), turnsMax, isOnSameShard)
	if first := commands[0]; first.isCrossShard() || len(leading(commands, isOnSameShard)) < len(commands) {
		commands = firstOfFew(commands, programTurnsMax, hasSameEffect)
	} else {
		commands = firstOfFew(commands, turnsMax, hasSameEffect)
	}
	commands, result.loggedBytes = p.admitReads(commands)
	result.commands, result.group = commands, commands[0].FrameGroup
	hasCompares := false
	for _, c := range commands {
		result.addCommand(c, commands[0])
		result.isWrite = result.isWrite || c.travelsAsWrite()
		result.hasTrials = result.hasTrials || c.IsTrial
		result.timeout = max(result.timeout, p.timeoutOf(c))
		result.droppedBytes += c.droppedBytes
		hasCompares = hasCompares || c.Compares != nil
		if c.FrameGroup == 0 || c.avoidsFrame || result.isCrossShard {
			result.group = 0
		}
	}
	switch wouldLock := result.isCrossShard && result.kinds&kindOtherWrite != 0; {
	case result.kinds&kindsOfRuns != 0:
		result.isRun = true
	case len(commands) == 1:
		result.isRun = wouldLock && !commands[0].travelsAlone() && !result.staysApart && result.Bytes <= MergeRunBytesMax
	default:
		// A Run checks its own conditions. The size of its reply is checked exactly, and that of operations is only estimated.
		result.isRun = wouldLock || hasCompares || (result.loggedBytes > 0 && result.group == 0)
	}
	if result.isRun {
		p.translate(&result)
	}
	return result
}

// admitReads decides whether a mix of reads and writes may share a request. It returns the commands that remain, and the value
// for Request.LoggedBytes.
func (p *Pipeline) admitReads(commands []*command) (_ []*command, loggedBytes int) {
	first := leading(commands, hasSameEffect)
	if len(first) == len(commands) || !slices.ContainsFunc(commands, (*command).travelsAsWrite) {
		return commands, 0
	}
	loggedBytes = 2 * frame.CommandBytesMax // With two operations that makes 64 KiB, the lowest limit that leaders enforce.
	for _, c := range commands {
		loggedBytes = min(loggedBytes+c.ops*frame.CommandBytesMax, frame.WriteAnswerBytesMax)
	}
	if first[0].droppedBytes > 0 || !p.options.ReserveLogged(loggedBytes) {
		return first, 0
	}
	return commands, loggedBytes
}

// translate gives a Run to each part that has operations.
func (p *Pipeline) translate(plan *plan) {
	for _, c := range plan.commands {
		if !c.IsRun && c.runs == nil {
			for part := range c.parts {
				c.runs = append(c.runs, p.options.AsRun(part.Target.Shape, part.appendOps(nil)))
			}
		}
		if plan.group != 0 && !c.IsRun && !wire.FitsFrame(c.runs...) {
			plan.group = 0
		}
	}
}
