package machine

import (
	"fmt"

	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
)

// Whether a request would exceed a limit of its work or its results is decided before its first
// operation runs, and in the same way at every replica.
const (
	clearWork  = 64 << 10 // the cost of a range deletion to all later readers, expressed in bytes
	appendWork = 16 << 10 // what an append to a large string reads and writes besides what it appends
	intBytes   = 20       // the longest integer that Incr writes
)

// budget estimates how much a list of operations will read, write and answer, before they run.
// It never estimates too little.
type budget struct {
	view   *shardView
	sizes  map[string]int  // the largest size that each key's value can have after the operations so far
	large  map[string]bool // keys that have large strings then; nil if there are none
	work   int
	answer int
	// written is how many bytes the operations so far may have put. removes says whether one
	// of them may have removed keys; then nothing is known of the next page of a scan.
	written int
	removes bool
}

// resultHead is the most that a result takes in a recorded answer besides its value. Answers move in log entries.
func (m *Machine) resultHead() int {
	if m.state.Level < protocol.Level3 {
		return 0
	}
	return 16
}

// overspent says why the operations are too much for one write. It returns "" if they are not.
func (v *shardView) overspent(ops []Op) (string, error) {
	if !needsBudget(ops) {
		return "", nil
	}
	b := budget{view: v, sizes: make(map[string]int), work: v.looked, answer: v.resultHead * len(ops)}
	return b.addAll(ops)
}

// addAll adds operations until a limit is exceeded. It says which one, "" if none is.
func (b *budget) addAll(ops []Op) (why string, err error) {
	for i := range ops {
		if err := b.add(&ops[i]); err != nil {
			return "", err
		}
		if why := excess(b.work, b.answer, limits.EntryResultBytesMax); why != "" {
			return why, nil
		}
	}
	return "", nil
}

// excess says which limit is exceeded, "" if none is.
func excess(work, answer, answerMax int) string {
	switch {
	case answer > answerMax:
		return fmt.Sprintf("the results pass %d bytes: ask for less at once", answerMax)
	case work > limits.RequestWorkBytesMax:
		return fmt.Sprintf("the request reads and writes more than %d bytes: ask for less at once", limits.RequestWorkBytesMax)
	}
	return ""
}

// needsBudget reports whether the operations need an estimate. A single operation is limited by
// itself, and plain puts by the size of the request.
func needsBudget(ops []Op) bool {
	if len(ops) < 2 {
		return false
	}
	for i := range ops {
		if !ops[i].blind() {
			return true
		}
	}
	return false
}

// blind reports whether the operation runs without reading what is stored.
func (o *Op) blind() bool {
	return o.Kind == OpPut && o.Condition == putAlways && !o.KeepTTL && !o.Previous
}

// size is the largest size that the key's value can have now.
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
	if _, large := b.view.stringHead(&r); large {
		if b.large == nil {
			b.large = make(map[string]bool)
		}
		b.large[string(key)] = true
	}
	return n, nil
}

func (b *budget) add(o *Op) error {
	b.removes = b.removes || o.ExpireAt != 0
	switch {
	case o.Kind == OpClear:
		b.work += clearWork
		b.removes = true
		return nil
	case o.Kind == OpScan:
		b.work += pageLookMax
		if o.Span.CountOnly {
			return nil
		}
		return b.addPage(o.Span)
	case o.blind():
		b.work += len(o.Value)
		b.written += len(o.Value)
		b.sizes[string(o.Key)] = len(o.Value)
		delete(b.large, string(o.Key))
		return nil
	}
	n, err := b.size(o.Key)
	if err != nil {
		return err
	}
	most := b.view.stringMax(o.Key)
	grown := o.growth(n, most)
	switch large := b.large[string(o.Key)]; {
	case large && o.Kind == OpAppend:
		b.work += appendWork + 2*len(o.Value)
		b.written += len(o.Value)
	case large && !o.answersValue(): // it leaves the pages alone
		b.work += o.growth(0, most)
		b.written += o.growth(0, most)
	default:
		b.work += n + grown
		b.written += grown
	}
	b.removes = b.removes || o.Kind == OpDelete || o.Kind == OpExpire
	if o.answersValue() {
		b.answer += n
	}
	b.sizes[string(o.Key)] = max(n, grown)
	if o.Kind == OpPut || o.Kind == OpDelete {
		delete(b.large, string(o.Key))
	}
	return nil
}

// addPage counts a page of a scan: what is there now, and what was put since. If keys may have
// been removed, the page may contain others, so the largest page is counted.
func (b *budget) addPage(s Span) error {
	if b.removes {
		b.answer += pageBytesMax
		return nil
	}
	page, _, err := b.view.scan(s)
	if err != nil {
		return err
	}
	b.answer += b.written
	for i := range page.Pairs {
		b.answer += 64 + len(page.Pairs[i].Key) + len(page.Pairs[i].Value)
	}
	return nil
}

// growth is the most that the operation writes if the key's value has n bytes, and a string can have most.
func (o *Op) growth(n, most int) int {
	switch o.Kind {
	case OpPut:
		return len(o.Value)
	case OpAppend:
		return min(n+len(o.Value), most)
	case OpIncr:
		return intBytes
	case OpExpire:
		return n
	case OpSplice:
		return n + len(o.Value)
	}
	return 0
}

// answersValue reports whether the result may contain the value that was there.
func (o *Op) answersValue() bool {
	switch o.Kind {
	case OpGet:
		return !o.NoValue
	case OpPut:
		return o.Previous || o.Condition >= putIfVersion
	case OpDelete:
		return o.Previous || o.Version != 0
	}
	return false
}
