package machine

import (
	"fmt"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
)

// These constants are used to estimate the cost of a request. The estimate is checked against the limits before the
// first operation runs, and must be the same at every replica.
const (
	// clearWorkBytes is what a clear is charged, in bytes, because its range deletion slows down later reads.
	clearWorkBytes = 64 << 10
	// appendWorkBytes is the number of bytes that an append to a large string reads and writes besides the new data.
	appendWorkBytes = 16 << 10
	// intBytes is the length of the longest integer that OpIncr writes.
	intBytes = 20
)

// budget computes upper bounds on the bytes that a list of operations will read, write and return, before they run.
type budget struct {
	view *shardView
	// sizes has an upper bound on the size of each key's value after the operations added so far.
	sizes map[string]int
	// largeKeys is the set of keys that hold large strings after those operations. It is nil until one is found.
	largeKeys map[string]bool
	// workBytes is an upper bound on the bytes read and written so far, and answerBytes on the size of the results.
	workBytes   int
	answerBytes int
	// writtenBytes is an upper bound on the bytes written so far.
	writtenBytes int
	// mayHaveRemovedKeys is true if an operation may have removed keys, which makes the result of a later scan
	// unpredictable.
	mayHaveRemovedKeys bool
}

// resultOverheadBytes returns the overhead that the budget charges for each recorded result, in addition to its value.
// It matters because a recorded answer must fit into a log entry when its shard moves.
func (m *Machine) resultOverheadBytes() int {
	if m.state.Level < protocol.Level3 {
		return 0
	}
	return 16
}

// checkBudget returns an error message if the operations exceed the limits of one write, and "" otherwise.
func (v *shardView) checkBudget(ops []Op) (string, error) {
	if !needsBudget(ops) {
		return "", nil
	}
	b := budget{view: v, sizes: make(map[string]int), workBytes: v.bytesRead, answerBytes: v.resultOverheadBytes * len(ops)}
	return b.addAll(ops)
}

// addAll adds operations until a limit is exceeded. It returns a message about that limit, or "" if all operations fit.
func (b *budget) addAll(ops []Op) (overLimit string, err error) {
	for i := range ops {
		if err := b.add(&ops[i]); err != nil {
			return "", err
		}
		if overLimit := exceededLimit(b.workBytes, b.answerBytes, limits.EntryResultBytesMax); overLimit != "" {
			return overLimit, nil
		}
	}
	return "", nil
}

// exceededLimit returns an error message if workBytes or answerBytes is over its limit, and "" otherwise.
func exceededLimit(workBytes, answerBytes, answerBytesMax int) string {
	switch {
	case answerBytes > answerBytesMax:
		return fmt.Sprintf("the results pass %d bytes: ask for less at once", answerBytesMax)
	case workBytes > limits.RequestWorkBytesMax:
		return fmt.Sprintf("the request reads and writes more than %d bytes: ask for less at once", limits.RequestWorkBytesMax)
	}
	return ""
}

// needsBudget reports whether the operations need an estimate. A single operation enforces its own limits, and the cost
// of puts that read nothing is bounded by the size of the request.
func needsBudget(ops []Op) bool {
	if len(ops) < 2 {
		return false
	}
	for i := range ops {
		if !ops[i].isBlindWrite() {
			return true
		}
	}
	return false
}

// isBlindWrite reports whether the operation runs without reading what is stored.
func (o *Op) isBlindWrite() bool {
	return o.Kind == OpPut && o.Condition == putAlways && !o.KeepTTL && !o.ReturnPrevious
}

// size returns the largest size that the key's value can have now.
func (b *budget) size(key []byte) (int, error) {
	if n, known := b.sizes[string(key)]; known {
		return n, nil
	}
	r, _, err := b.view.get(key)
	if err != nil {
		return 0, err
	}
	n := b.view.size(&r)
	b.sizes[string(key)] = n
	if _, isLarge := b.view.stringHead(&r); isLarge {
		if b.largeKeys == nil {
			b.largeKeys = make(map[string]bool)
		}
		b.largeKeys[string(key)] = true
	}
	return n, nil
}

func (b *budget) add(o *Op) error {
	b.mayHaveRemovedKeys = b.mayHaveRemovedKeys || o.ExpireAt != 0
	switch {
	case o.Kind == OpClear:
		b.workBytes += clearWorkBytes
		b.mayHaveRemovedKeys = true
		return nil
	case o.Kind == OpScan:
		b.workBytes += pageReadBytesMax
		if o.Span.CountOnly {
			return nil
		}
		return b.addPage(o.Span)
	case o.isBlindWrite():
		b.workBytes += len(o.Value)
		b.writtenBytes += len(o.Value)
		b.sizes[string(o.Key)] = len(o.Value)
		delete(b.largeKeys, string(o.Key))
		return nil
	}
	oldSize, err := b.size(o.Key)
	if err != nil {
		return err
	}
	limit := b.view.stringMax(o.Key)
	newSize := o.bytesWritten(oldSize, limit)
	switch isLarge := b.largeKeys[string(o.Key)]; {
	case isLarge && o.Kind == OpAppend:
		b.workBytes += appendWorkBytes + 2*len(o.Value)
		b.writtenBytes += len(o.Value)
	case isLarge && !o.returnsValue():
		// The operation neither reads nor writes the string's pages.
		b.workBytes += o.bytesWritten(0, limit)
		b.writtenBytes += o.bytesWritten(0, limit)
	default:
		b.workBytes += oldSize + newSize
		b.writtenBytes += newSize
	}
	b.mayHaveRemovedKeys = b.mayHaveRemovedKeys || o.Kind == OpDelete || o.Kind == OpExpire
	if o.returnsValue() {
		b.answerBytes += oldSize
	}
	b.sizes[string(o.Key)] = max(oldSize, newSize)
	if o.Kind == OpPut || o.Kind == OpDelete {
		delete(b.largeKeys, string(o.Key))
	}
	return nil
}

// addPage adds the cost of one page of a scan: the keys that are stored now, plus the bytes that earlier operations
// write. If earlier operations may remove keys, the page is unpredictable, so the maximum page size is added.
func (b *budget) addPage(s Span) error {
	if b.mayHaveRemovedKeys {
		b.answerBytes += pageBytesMax
		return nil
	}
	page, _, err := b.view.scan(s, entryPageLimits())
	if err != nil {
		return err
	}
	b.answerBytes += b.writtenBytes
	for i := range page.Pairs {
		b.answerBytes += 64 + len(page.Pairs[i].Key) + len(page.Pairs[i].Value)
	}
	return nil
}

// bytesWritten returns an upper bound on the bytes that the operation writes. oldSize is the size of the key's current
// value, and stringBytesMax is the maximum size of a string.
func (o *Op) bytesWritten(oldSize, stringBytesMax int) int {
	switch o.Kind {
	case OpPut:
		return len(o.Value)
	case OpAppend:
		return min(oldSize+len(o.Value), stringBytesMax)
	case OpIncr:
		return intBytes
	case OpExpire:
		return oldSize
	case OpSplice:
		return oldSize + len(o.Value)
	}
	return 0
}

// returnsValue reports whether the result may contain the key's stored value.
func (o *Op) returnsValue() bool {
	switch o.Kind {
	case OpGet:
		return !o.NoValue
	case OpPut:
		return o.ReturnPrevious || o.Condition >= putIfVersion
	case OpDelete:
		return o.ReturnPrevious || o.Version != 0
	}
	return false
}
