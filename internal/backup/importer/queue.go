package importer

import (
	"bytes"
	"fmt"
	"slices"
	"strconv"
	"strings"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/redis/remote"
)

// Limits of a transaction. Its last command may take it beyond stepBytesMax.
const (
	stepsMax     = 5000
	stepBytesMax = 4 << 20
)

// bufferGrowBytes is the minimum amount by which the queue's buffer grows.
const bufferGrowBytes = 256 << 10

// step is a command of a master's stream.
type step struct {
	// run is nil if the command changes no key.
	run *flotillav1.Run
	// flushes is true for FLUSHDB and FLUSHALL.
	flushes bool
	// deletes is true for DEL and UNLINK, which a master also sends for evicted keys.
	deletes bool
	bytes   int
	end     cursor
}

// String names the command and its first key.
func (s step) String() string {
	if len(s.run.GetKeys()) == 0 {
		return "a command without keys"
	}
	return describe(s.run.Args[0], s.run.Args[s.run.Keys[0]], s.end.Database)
}

func bytesOf(steps []step) (n int) {
	for _, s := range steps {
		n += s.bytes
	}
	return n
}

func describe(command, key []byte, database int) string {
	return fmt.Sprintf("%q on %.200q in database %d", bytes.ToUpper(command[:min(len(command), 40)]), key, database)
}

// queue parses a Redis master's replication stream into steps, one for each command, and batches them into transactions
// for the cluster. It does no I/O of its own.
type queue struct {
	// take reads the next bytes of the stream. See spool.take.
	take func([]byte) (int, error)
	// slots has the master's hash slots. It is nil outside a Redis Cluster.
	slots *slots

	// unparsed is the rest of the buffer. The steps point into the part before it.
	unparsed []byte
	// end is the cursor after the last step.
	end   cursor
	steps []step
	// bytes is the total size of q.steps.
	bytes int
	// stopErr is the reason why nothing after q.steps can be applied, or nil.
	stopErr error

	// missingFeatures lists the features that clients of the master have used, and that Flotilla lacks; see rewrite.
	missingFeatures []string
}

func (q *queue) isFull() bool { return len(q.steps) >= stepsMax || q.bytes >= stepBytesMax }

// fill parses what has arrived, until there is enough for a transaction.
func (q *queue) fill() {
	for !q.isFull() && q.stopErr == nil {
		args, size, err := remote.ParseCommand(q.unparsed)
		switch {
		case err != nil:
			q.stopErr = fmt.Errorf("%w at offset %d: %w", errDamaged, q.end.Offset, err)
		case size > 0:
			q.stopErr = q.add(args, size)
			q.unparsed = q.unparsed[size:]
		case len(q.unparsed) > limits.RequestBytesMax:
			// The command's name is on the third line, after two lengths.
			lines := append(bytes.Split(q.unparsed[:100], []byte("\r\n")), nil, nil)
			q.stopErr = stuckErrorf("the source has run a command of more than %d MiB: %q in database %d",
				limits.RequestBytesMax>>20, lines[2], q.end.Database)
		case !q.read():
			return
		}
	}
}

// read appends the next bytes of the stream to q.unparsed, and reports whether there were any.
func (q *queue) read() bool {
	length := len(q.unparsed)
	if length == cap(q.unparsed) {
		q.unparsed = slices.Grow(q.unparsed, max(length, bufferGrowBytes))
	}
	n, err := q.take(q.unparsed[length:cap(q.unparsed)])
	q.unparsed = q.unparsed[:length+n]
	q.stopErr = err
	return n > 0
}

// add appends a step for a command, or returns an error if the command cannot be applied.
func (q *queue) add(args [][]byte, size int) (err error) {
	s := step{bytes: size, end: q.end}
	s.end.Offset += int64(size)
	switch name := strings.ToLower(string(args[0][:min(len(args[0]), 40)])); name {
	case "ping", "replconf", "publish", "spublish", "script":
	case "multi", "exec":
		s.end.InTransaction = name == "multi"
	case "select":
		if s.end.Database, err = strconv.Atoi(string(args[len(args)-1])); err != nil || s.end.Database < 0 {
			return fmt.Errorf("%w at offset %d: SELECT has no database", errDamaged, q.end.Offset)
		}
	case "restore-asking":
		return stuckErrorf("%s has received a key from another master: %s", q.slots, slotsMustStay)
	case "cluster", "trimslots":
		return stuckErrorf("%s is moving or flushing slots: %s", q.slots, slotsMustStay)
	case "flushdb", "flushall":
		if q.slots != nil {
			return stuckErrorf("%s was flushed, and the keys of one master cannot be deleted alone", q.slots)
		}
		s.flushes = true
		// A database that Flotilla does not have holds no keys, and needs no flush.
		if name == "flushall" || s.end.Database < keyname.DatabaseCount {
			s.run = &flotillav1.Run{Args: args[:1], Database: uint32(s.end.Database % keyname.DatabaseCount)}
		}
	default:
		args, missingFeature := rewrite(name, args)
		if missingFeature != "" && !slices.Contains(q.missingFeatures, missingFeature) {
			q.missingFeatures = append(q.missingFeatures, missingFeature)
		}
		if args == nil {
			break
		}
		s.deletes = name == "del" || name == "unlink"
		if s.run, err = q.runOf(args); err != nil {
			return err
		}
	}
	q.steps = append(q.steps, s)
	q.bytes += size
	q.end = s.end
	return nil
}

// runOf validates a command, and converts it to a Run with its key positions.
func (q *queue) runOf(args [][]byte) (*flotillav1.Run, error) {
	database := q.end.Database
	refuse := func(key []byte, reason string) error {
		return stuckErrorf("cannot apply %s: %s", describe(args[0], key, database), reason)
	}
	switch c := catalog.FindAtLeader(args); {
	case c == nil || !c.Runs || !c.Takes(len(args)):
		return nil, refuse(args[min(1, len(args)-1)], "Flotilla does not have this command")
	case database >= keyname.DatabaseCount:
		return nil, refuse(args[min(1, len(args)-1)], fmt.Sprintf("the last database is %d", keyname.DatabaseCount-1))
	default:
		run := &flotillav1.Run{Args: args, Database: uint32(database), Others: c.Others(args)}
		// Invalid arguments are reported when the command runs.
		keys, _ := c.KeysOf(args)
		for _, keyIndex := range keys {
			if reason := whyNameIsRefused(database, args[keyIndex], q.slots); reason != "" {
				return nil, refuse(args[keyIndex], reason)
			}
			run.Keys = append(run.Keys, uint32(keyIndex))
		}
		return run, nil
	}
}

// next returns the steps of the next transaction. It may exceed softLimit to keep a MULTI block together, but never
// hardLimit. The result is empty if more data must arrive first.
//
// A flush gets its own transaction, because it may be too large. A MULTI block is split only if it does not fit.
func (q *queue) next(softLimit, hardLimit int) []step {
	n := min(hardLimit, len(q.steps))
	if flush := slices.IndexFunc(q.steps[:n], func(s step) bool { return s.flushes }); flush >= 0 {
		n = max(flush, 1)
	}
	completeSteps := 0
	for i := 0; i < n && completeSteps < softLimit; i++ {
		if !q.steps[i].end.InTransaction {
			completeSteps = i + 1
		}
	}
	if completeSteps > 0 {
		return q.steps[:completeSteps]
	}
	if n == len(q.steps) && !q.isFull() {
		return q.steps[:completeSteps]
	}
	return q.steps[:n]
}

// hasMore reports whether another complete transaction follows the first n steps. It assumes so if the queue is full.
func (q *queue) hasMore(n int) bool {
	return q.isFull() || slices.ContainsFunc(q.steps[n:], func(s step) bool { return !s.end.InTransaction })
}

// drop removes the steps up to an offset, and returns how many of them were commands on keys.
func (q *queue) drop(offset int64) (commands int64) {
	n := 0
	for ; n < len(q.steps) && q.steps[n].end.Offset <= offset; n++ {
		q.bytes -= q.steps[n].bytes
		if q.steps[n].run != nil {
			commands++
		}
	}
	q.steps = slices.Delete(q.steps, 0, n)
	return commands
}
