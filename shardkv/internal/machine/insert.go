package machine

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Insert restores keys of a backup into an open group, and leaves alone those that exist. It needs level 7. It has no
// sequence number, because a repeated or delayed Insert cannot change a key either.
//
// A value with pages gets a fresh ID. The ID in the backup may belong to a live value, or to one whose pages are being
// removed. If the pages take several entries, they wait in a stage; see stage.go.
type Insert struct {
	Shard shardmap.ShardID
	Parts []InsertPart
}

func (*Insert) isCommand() {}

// InsertPart is a key or a receipt, or some pages of a key. The API's message of the same name explains the fields.
type InsertPart struct {
	Name  []byte
	Pages []InsertPage
	// Root is the record of the key. It is nil unless this is the last part.
	Root         *Record
	Stage        uint64
	PreviousPage uint32
}

// InsertPage is a page without its name, which depends on the ID that its value gets.
type InsertPage struct {
	Number uint32
	Type   byte
	Value  []byte
}

// InsertResult says what became of an InsertPart.
type InsertResult struct {
	Outcome InsertOutcome
	// Stage is set with InsertStaged.
	Stage uint64
}

// InsertOutcome has the values of the API's InsertResult.Outcome.
type InsertOutcome byte

// The outcomes of an InsertPart.
const (
	InsertBusy InsertOutcome = iota
	InsertDone
	InsertExists
	InsertStaged
	InsertStageLost
)

// Check returns an error if the part could damage a shard. Such a part must not enter the log.
func (p *InsertPart) Check() error {
	hasPages := p.Root == nil || p.Stage != 0 || len(p.Pages) > 0
	isReceipt := p.Root != nil && p.Root.Type == typeReceipt
	switch {
	case len(p.Name) == 0 || len(p.Name) > limits.KeyBytesMax:
		return fmt.Errorf("its name has %d bytes", len(p.Name))
	case isReceipt && (!keyname.IsPage(p.Name) || p.Root.Expires == 0):
		return errors.New("it is not a valid receipt")
	case !isReceipt && keyname.IsHidden(p.Name):
		return errors.New("its name is reserved")
	case p.Root != nil && slices.Contains([]byte{typeCollectionPage, typeStringPage, typeCleanup, typeStage}, p.Root.Type):
		return errors.New("its type is not that of a key")
	case p.Root == nil && len(p.Pages) == 0:
		return errors.New("it has neither a value nor pages")
	case p.Root != nil && (len(p.Root.Value) > limits.ValueBytesMax || p.Root.Expires < 0):
		return errors.New("its value is too large, or its expiry is negative")
	case hasPages && (!keyname.CanHavePages(p.Name) || (p.Root != nil && p.Root.collectionID() == 0)):
		return errors.New("it cannot have pages")
	}
	for _, page := range p.Pages {
		if (page.Type != typeCollectionPage && page.Type != typeStringPage) || len(page.Value) > limits.ValueBytesMax {
			return fmt.Errorf("its page %d is too large, or has another type", page.Number)
		}
	}
	return nil
}

func applyInsert(m *Machine, b *statestore.Batch, c *Insert) (*Answer, error) {
	if m.state.Level < protocol.Level7 {
		return refuseInvalid("the group needs feature level %d to restore keys beside clients", protocol.Level7), nil
	}
	sh, refusal := m.servedShard(c.Shard)
	if refusal != nil {
		return refusal, nil
	}
	writesBefore, hadPages := sh.Writes, sh.HasHadPages
	x := m.scratch.effectsOn(b, sh, m.state.Time, m)
	x.keepUnsplit = true
	a := &Answer{Inserted: make([]InsertResult, len(c.Parts))}
	for i := 0; i < len(c.Parts) && m.scratch.workBytes+x.bytesRead <= limits.EntryWorkBytesMax; i++ {
		var err error
		if a.Inserted[i], err = x.insert(&c.Parts[i]); err != nil {
			return nil, err
		}
	}
	m.scratch.workBytes += x.bytesRead
	if sh.Writes != writesBefore || sh.HasHadPages != hadPages {
		m.save(sh)
	}
	return a, nil
}

func (x *effects) insert(p *InsertPart) (InsertResult, error) {
	if p.Root != nil && (x.target.locked(p.Name) || x.target.isInLockedSpan(p.Name) || x.machine.wouldExpireEarly([]Op{{ExpireAt: p.Root.Expires}})) {
		return InsertResult{Outcome: InsertBusy}, nil
	}
	old, exists, err := x.get(p.Name)
	if err != nil {
		return InsertResult{}, err
	}
	if exists {
		exists, _ = x.finds(&old)
	}
	switch {
	case exists && p.Stage != 0 && old.collectionID() == p.Stage:
		// The last part has been applied before, and its answer was lost.
		return InsertResult{Outcome: InsertDone}, nil
	case exists:
		return InsertResult{Outcome: InsertExists}, x.dropStage(p.Name, p.Stage)
	case p.Root != nil && p.Root.collectionID() == 0:
		_, err := x.replace(p.Name, *p.Root)
		return InsertResult{Outcome: InsertDone}, err
	case p.Stage == 0:
		id, err := x.newStageID(p.Name)
		if err != nil {
			return InsertResult{}, err
		}
		return x.insertPages(p, id)
	}
	isIntact, err := x.isStageIntact(p.Name, p.Stage, p.PreviousPage)
	if err != nil {
		return InsertResult{}, err
	}
	if !isIntact {
		return InsertResult{Outcome: InsertStageLost}, x.dropStage(p.Name, p.Stage)
	}
	return x.insertPages(p, p.Stage)
}

// insertPages stores the pages of a part under the given ID. With the last part it also stores the key, which does not
// exist.
func (x *effects) insertPages(p *InsertPart, id uint64) (InsertResult, error) {
	// A clear looks for pages only in shards that have had some.
	x.target.notePagedKey(p.Name, &Record{})
	for _, page := range p.Pages {
		if _, err := x.store(keyname.Page(p.Name, id, page.Number), Record{Type: page.Type, Value: page.Value}); err != nil {
			return InsertResult{}, err
		}
	}
	if p.Root == nil {
		return InsertResult{Outcome: InsertStaged, Stage: id}, x.renewStage(p.Name, id)
	}
	if p.Stage != 0 {
		if err := x.machine.removeInternalRecord(x.batch, x.target, keyname.Remnant(p.Name, id)); err != nil {
			return InsertResult{}, err
		}
	}
	_, err := x.replace(p.Name, p.Root.withPagesID(id))
	return InsertResult{Outcome: InsertDone}, err
}

// withPagesID returns a copy of a record with pages that refers to the pages of another ID.
func (r Record) withPagesID(id uint64) Record {
	r.Value = bytes.Clone(r.Value)
	binary.BigEndian.PutUint64(r.Value, id)
	return r
}

// FindKeys reports for each name whether Insert would find that it exists. If the values are large, it stops early, but
// not before the second name. isServed is false if the group does not serve the shard.
func FindKeys(r *statestore.Replica, shard shardmap.ShardID, names [][]byte) (exists []bool, bytesRead int, isServed bool, err error) {
	isServed, err = viewShard(r, shard, func(view *statestore.View, inc Incarnation) error {
		group, err := ReadGroup(view)
		if err != nil {
			return err
		}
		v := shardView{view: snapshotView{view}, shard: shard, inc: inc, time: group.Time, hidesLapsed: true}
		// An iterator, unlike a lookup, does not displace the hot keys of clients from the store's cache.
		it := view.NewIter(v.bounds(Span{}))
		for i := 0; i < len(names) && v.bytesRead <= listReadBytesMax && err == nil; i++ {
			storeKey := v.storeKey(names[i])
			isFound := it.SeekGE(storeKey) && bytes.Equal(it.Key(), storeKey)
			if !isFound {
				exists, err = append(exists, false), it.Error()
				continue
			}
			var record Record
			if record, isFound, err = v.decode(it.Value(), true, nil); isFound {
				isFound, _ = v.finds(&record)
			}
			exists = append(exists, isFound)
		}
		bytesRead = v.bytesRead
		return errors.Join(err, it.Close())
	})
	return exists, bytesRead, isServed, err
}

// DataBytes returns the total size of the names and values that the command writes at most.
func (c *Insert) DataBytes() (size int) {
	for _, p := range c.Parts {
		size += len(p.Name)
		if p.Root != nil {
			size += len(p.Root.Value)
		}
		for _, page := range p.Pages {
			size += len(p.Name) + len(page.Value)
		}
	}
	return size
}

// RecordCount returns the number of the command's parts and pages.
func (c *Insert) RecordCount() (n int) {
	for _, p := range c.Parts {
		n += 1 + len(p.Pages)
	}
	return n
}

func (c *Insert) encode(e *encoder) {
	e.uint(uint64(c.Shard))
	e.uint(uint64(len(c.Parts)))
	for _, p := range c.Parts {
		e.bytes(p.Name)
		e.uint(p.Stage)
		e.uint(uint64(p.PreviousPage))
		e.uint(uint64(len(p.Pages)))
		for _, page := range p.Pages {
			e.uint(uint64(page.Number))
			e.byte(page.Type)
			e.bytes(page.Value)
		}
		e.bool(p.Root != nil)
		if p.Root != nil {
			e.byte(p.Root.Type)
			e.int(p.Root.Expires)
			e.bytes(p.Root.Value)
		}
	}
}

func decodeInsert(d *decoder) *Insert {
	c := &Insert{Shard: shardmap.ShardID(d.uint())}
	for n := d.count(); n > 0 && d.err == nil; n-- {
		p := InsertPart{Name: d.bytes(), Stage: d.uint(), PreviousPage: uint32(d.uint())}
		for n := d.count(); n > 0 && d.err == nil; n-- {
			p.Pages = append(p.Pages, InsertPage{Number: uint32(d.uint()), Type: d.byte(), Value: d.bytes()})
		}
		if d.bool() {
			p.Root = &Record{Type: d.byte(), Expires: d.int(), Value: d.bytes()}
		}
		c.Parts = append(c.Parts, p)
	}
	return c
}
