package filecheck

import (
	"encoding/json"
	"errors"
	"io/fs"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/internal/storage/disk"
)

// recordBytesMax limits how much of the record's file is read.
const recordBytesMax = 8 << 20

// record is what a Checker remembers across restarts: its last complete pass (one reading of all files in search of
// damage), the current pass, and the unsolved problems. Its slices are replaced, never changed.
type record struct {
	Last    Pass      `json:"last"`
	Current position  `json:"current"`
	Open    []Problem `json:"open,omitempty"`
}

// position is the progress of a background pass. Done is the number of the last file that the pass has read, and
// Through is the number of the last file that it will read. Without that limit, new files could keep it from ever
// ending. The position is zero between two passes.
type position struct {
	Pass
	Done    uint64 `json:"done"`
	Through uint64 `json:"through"`
}

// complete records a pass over all files, unless another one has begun and ended meanwhile.
func (r *record) complete(pass Pass) {
	if overtaken := r.Last.Began.After(pass.Began) && !r.Last.Ended.After(pass.Ended); !overtaken {
		r.Last = pass
	}
}

func (c *Checker) load() {
	var r record
	encoded, err := ReadSmall(c.options.FS, c.options.Path, recordBytesMax)
	if err == nil {
		err = json.Unmarshal(encoded, &r)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		c.options.Logger.Warn("could not read how far the files have been checked", "err", err)
		r = record{}
	}
	c.record.Store(&r)
}

// update changes the record, and writes it to the disk.
func (c *Checker) update(change func(*record)) {
	c.updateMu.Lock()
	defer c.updateMu.Unlock()
	r := *c.record.Load()
	change(&r)
	c.record.Store(&r)
	encoded, err := json.Marshal(r)
	if err == nil {
		err = disk.WriteFile(c.options.FS, c.options.Path, encoded)
	}
	if err != nil {
		c.options.Logger.Warn("could not store how far the files have been checked", "err", err)
	}
}

func (f File) hasProblem(p Problem) bool { return p.Path == f.Path }

// recordFinding updates the open problems after a file was checked, and reports what is new.
func (c *Checker) recordFinding(f File, finding Finding) {
	if finding.Cause == nil && !slices.ContainsFunc(c.Problems(), f.hasProblem) {
		return
	}
	var wasKnown bool
	c.update(func(r *record) {
		wasKnown = slices.ContainsFunc(r.Open, f.hasProblem)
		r.Open = slices.DeleteFunc(slices.Clone(r.Open), f.hasProblem)
		if finding.Cause != nil && !finding.Repaired && len(r.Open) < problemsMax {
			r.Open = append(r.Open, finding.problem(f))
		}
	})
	switch {
	case finding.Cause == nil:
		c.options.Logger.Info("a file no longer has a problem", "file", f.Path)
		return
	case finding.Repaired:
		c.options.Logger.Warn("a file was damaged and has been repaired", "file", f.Path, "err", finding.Cause.Error())
	case wasKnown:
		return
	default:
		c.options.Logger.Error("a file is damaged or cannot be read", "file", f.Path, "err", finding.Cause.Error())
		wakeup.Send(c.problemFound)
	}
	c.options.OnProblem(finding.problem(f), !wasKnown && IsDamage(finding.Cause))
}
