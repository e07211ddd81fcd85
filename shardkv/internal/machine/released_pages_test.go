package machine

import (
	"bytes"

	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// The entries of a history must never change, and the pages of a move are a part of them. So histories build their
// pages here, as 0.6.0 did, and ScanCopy and TouchedSince may be tuned. Use nothing of copy_pages.go in this file.

// movePage is a page of a move as an entry has it.
type movePage struct {
	items []MoveItem
	next  []byte
	done  bool
}

// pageStep is a record that a page passes. item is nil if the target does not need the record.
type pageStep struct {
	position []byte
	item     *MoveItem
}

// pinnedCopy is all that the source stores of the moved shard.
type pinnedCopy struct {
	// keys, answers and touches are in stored order. Their keys lack the prefix of the space.
	keys, answers, touches []storedPair
	// lowest has an entry for each session with stored answers.
	lowest map[SessionID]uint64
	// contents has the content of each answer, by its answerName.
	contents map[string][]byte
}

type storedPair struct{ key, value []byte }

// pinnedPage returns the page of the given kind that follows a position.
func pinnedPage(t fataler, source *rig, kind MoveKind, from []byte, bytesMax int) movePage {
	c := readPinnedCopy(t, source)
	var steps []pageStep
	if kind == MoveChunk {
		steps = c.chunkSteps(from)
	} else {
		steps = c.changeSteps(from)
	}
	p := movePage{next: from}
	for _, step := range steps {
		if bytesMax <= 0 {
			return p
		}
		p.next = step.position
		if step.item != nil {
			p.items = append(p.items, *step.item)
			bytesMax -= 8 + len(step.item.Name) + len(step.item.Stored)
		}
	}
	p.done = true
	if kind == MoveChunk && !bytes.HasPrefix(p.next, []byte{kindAnswer}) {
		p.next = []byte{kindAnswer}
	}
	return p
}

func readPinnedCopy(t fataler, source *rig) *pinnedCopy {
	read := func(kind byte) (pairs []storedPair) {
		source.view(t, func(view *statestore.View) error {
			it := view.NewIter(spaceOf(kind, source.machine.shards[movedShard]))
			for ok := it.First(); ok; ok = it.Next() {
				pairs = append(pairs, storedPair{bytes.Clone(it.Key()[spaceBytes:]), bytes.Clone(it.Value())})
			}
			return it.Close()
		})
		return pairs
	}
	c := &pinnedCopy{keys: read(kindValue), answers: read(kindAnswer), touches: read(kindTouch)}
	c.lowest, c.contents = make(map[SessionID]uint64), make(map[string][]byte)
	for _, a := range c.answers {
		head, content, err := decodeAnswerHead(a.value)
		if err != nil {
			t.Fatalf("the answer %q: %v", a.key, err)
		}
		id := parseSessionID(a.key)
		c.lowest[id] = max(c.lowest[id], head.lowest)
		c.contents[string(answerName(id, head.seq))] = content
	}
	return c
}

// chunkSteps returns the keys and then the answers that follow a position.
func (c *pinnedCopy) chunkSteps(from []byte) (steps []pageStep) {
	isInAnswers := bytes.HasPrefix(from, []byte{kindAnswer})
	for _, k := range c.keys {
		if position := append([]byte{kindValue}, k.key...); !isInAnswers && bytes.Compare(position, from) > 0 {
			steps = append(steps, pageStep{position, &MoveItem{Kind: kindValue, Name: k.key, Stored: k.value}})
		}
	}
	for _, a := range c.answers {
		if position := append([]byte{kindAnswer}, a.key...); !isInAnswers || bytes.Compare(position, from) > 0 {
			head, _, _ := decodeAnswerHead(a.value) // readPinnedCopy has checked it.
			steps = append(steps, pageStep{position, c.item(kindAnswer, answerName(parseSessionID(a.key), head.seq))})
		}
	}
	return steps
}

// changeSteps returns the touches that follow a position. Only the last touch of an item sends it.
func (c *pinnedCopy) changeSteps(from []byte) (steps []pageStep) {
	earlier := make(map[string]int)
	for _, touch := range c.touches {
		if bytes.Compare(touch.key, from) <= 0 {
			continue
		}
		if i, isRepeated := earlier[string(touch.value)]; isRepeated {
			steps[i].item = nil
		}
		earlier[string(touch.value)] = len(steps)
		steps = append(steps, pageStep{touch.key, c.item(touch.value[0], touch.value[1:])})
	}
	return steps
}

// item returns the current state of an item, or nil if the target does not need it.
func (c *pinnedCopy) item(kind byte, name []byte) *MoveItem {
	item := &MoveItem{Kind: kind, Name: name}
	switch kind {
	case kindValue:
		for _, k := range c.keys {
			if bytes.Equal(k.key, name) {
				item.Stored = k.value
			}
		}
	case kindAnswer:
		id, seq, _ := splitAnswerName(name)
		if item.Stored = c.contents[string(name)]; item.Stored == nil || seq < c.lowest[id] {
			return nil
		}
	case itemSession:
		if _, hasAnswers := c.lowest[parseSessionID(name)]; hasAnswers {
			return nil
		}
	case itemSpan:
		item.Name, item.Stored = nil, name
	}
	return item
}
