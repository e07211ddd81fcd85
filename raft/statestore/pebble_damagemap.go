package statestore

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"slices"
	"sync/atomic"

	"github.com/cespare/xxhash/v2"

	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/pebblefiles"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/span"
)

// damageMapName is the file with the durable part of the damageMap. It exists only while there is damage.
const damageMapName = "UNREADABLE"

// damageMap describes the data that a store cannot read. It is immutable. Only a goroutine that holds
// repairLock may replace it.
type damageMap struct {
	// files has the damage that is still in live tables, by file number. Pebble itself fails the reads that
	// need these damaged blocks.
	files map[uint64]pebblefiles.Damage
	// holes are spans from which damage was cut out. The keys that Pebble has in them are
	// correct, but others may be missing. Pebble does not know that, so the store itself
	// fails reads that may have missed a key.
	holes span.Set
}

// currentDamageMap holds the latest damageMap of a store. Reads load it without a lock.
type currentDamageMap struct{ atomic.Pointer[damageMap] }

// inFiles returns the damaged spans of all files.
func (m *damageMap) inFiles() span.Set {
	var all []span.Span
	for _, d := range m.files {
		all = append(all, d.Spans...)
	}
	return span.Set{}.With(all...)
}

// inTables returns the damaged spans of all table files, but not those of blob files.
func (m *damageMap) inTables() (all span.Set) {
	for _, d := range m.files {
		if !d.InBlob {
			all = all.With(d.Spans...)
		}
	}
	return all
}

func (c *containment) unreadable() span.Set {
	m := c.damageMap.Load()
	return m.inFiles().With(m.holes...)
}

// KnownDamage implements pebblefiles.DamageHandler.
func (c *containment) KnownDamage(file uint64) pebblefiles.Damage {
	return c.damageMap.Load().files[file]
}

// storedDamageMap is the stored form of a damageMap. It omits the spans of files, because
// Open locates them again.
type storedDamageMap struct {
	Files []uint64
	Holes [][2][]byte
}

// encode returns nil for an empty map.
func (m *damageMap) encode() []byte {
	if len(m.files)+len(m.holes) == 0 {
		return nil
	}
	stored := storedDamageMap{Files: slices.Sorted(maps.Keys(m.files))}
	for _, s := range m.holes {
		stored.Holes = append(stored.Holes, [2][]byte{s.Lo, s.Hi})
	}
	text, _ := json.Marshal(stored) // Encoding these types cannot fail.
	return withChecksum(text)
}

func withChecksum(line []byte) []byte {
	return fmt.Appendf(nil, "%s\n%016x\n", line, xxhash.Sum64(line))
}

// loadMap reads the map. The marks must be loaded first: if the map's file is damaged too,
// any key of a marked replica may be missing.
func (c *containment) loadMap() error {
	m := &damageMap{files: make(map[uint64]pebblefiles.Damage)}
	defer c.damageMap.Store(m)
	f, err := c.fs.Open(c.fs.PathJoin(c.dir, damageMapName))
	if isNotExist(err) {
		return nil
	}
	if err != nil {
		return err
	}
	defer f.Close()
	text, err := io.ReadAll(f)
	line, _, _ := bytes.Cut(text, []byte("\n"))
	var stored storedDamageMap
	if err != nil || !bytes.Equal(text, withChecksum(line)) || json.Unmarshal(line, &stored) != nil {
		c.log.Error("the list of unreadable ranges is damaged, so each damaged replica needs a full repair", "dir", c.dir)
		for _, id := range c.marks.list() {
			m.holes = m.holes.With(spanOf(id))
		}
		return nil
	}
	for _, file := range stored.Files {
		m.files[file] = pebblefiles.Damage{}
	}
	for _, hole := range stored.Holes {
		m.holes = m.holes.With(span.Of(hole[0], hole[1]))
	}
	return nil
}

// changeMap durably replaces the map by a changed copy. It drops the damage that is no longer in a live table. The
// caller holds repairLock.
func (c *containment) changeMap(change func(*damageMap)) error {
	oldMap := c.damageMap.Load()
	m := &damageMap{files: maps.Clone(oldMap.files), holes: oldMap.holes}
	change(m)
	for file, d := range m.files {
		tables := c.files.TablesIn(file)
		var liveSpans span.Set
		for _, t := range tables {
			liveSpans = liveSpans.With(d.Spans.Within(pebblefiles.Bounds(t))...)
		}
		d.Spans = liveSpans
		m.files[file] = d
		if len(tables) == 0 || !d.Exists() {
			delete(m.files, file)
		}
	}
	if text := m.encode(); !bytes.Equal(text, oldMap.encode()) {
		if err := c.storeMap(text); err != nil {
			return c.life.fail(fmt.Errorf("store the unreadable ranges: %w", err))
		}
	}
	c.damageMap.Store(m)
	if len(oldMap.holes) > 0 {
		c.dropKeptFiles()
	}
	return nil
}

func (c *containment) storeMap(text []byte) error {
	path := c.fs.PathJoin(c.dir, damageMapName)
	if text != nil {
		return disk.WriteFile(c.fs, path, text)
	}
	return c.removeDurably(path)
}

// removeDurably removes a file from the store's directory, if it exists.
func (c *containment) removeDurably(path string) error {
	if err := c.fs.Remove(path); err != nil && !isNotExist(err) {
		return err
	}
	return disk.SyncDir(c.fs, c.dir)
}
