package importer

import (
	"fmt"
	"math"
	"os"
	"path/filepath"
	"regexp"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/backup/aof"
	"github.com/flotilla-kv/flotilla/internal/base/hashslot"
	"github.com/flotilla-kv/flotilla/internal/redis/rdb"
)

// This file recognizes inputs that are valid, but hold only a part of a data set.

// dragonflyName matches the file names of Dragonfly's own format. Files from its early versions can be recognized only
// by name.
var dragonflyName = regexp.MustCompile(`-(summary|\d{4})\.dfs(\.gz)?$`)

// missingFiles returns an error if the input needs further files.
func (in *input) missingFiles() error {
	if in.manifest != "" {
		return in.unlistedFiles()
	}
	origin := rdb.OriginOf(in.files[0].data)
	if origin == rdb.OriginDragonflyPart || dragonflyName.MatchString(in.name) {
		return fmt.Errorf("%s is only a part of a Dragonfly snapshot: run SAVE RDB there, and import that", in.name)
	}
	part, isPart := aof.ParseName(filepath.Base(in.name))
	// An AOF of Redis 6 keeps its name when it becomes the base of a multi-part AOF.
	manifest := in.name + aof.ManifestSuffix
	if isPart {
		manifest = filepath.Join(filepath.Dir(in.name), part.Manifest)
	}
	listed, err := readManifest(manifest)
	hasMore := func(path string) bool { return path != filepath.Clean(in.name) && !isEmptyFile(path) }
	switch {
	case slices.ContainsFunc(listed, hasMore):
		return fmt.Errorf("%s is only a part of an AOF: import %s instead", in.name, manifest)
	case err != nil && (isPart || origin == rdb.OriginAOFBase):
		return fmt.Errorf("%s is only a part of an AOF: import the whole AOF directory instead", in.name)
	case err != nil && fileExists(manifest):
		return fmt.Errorf("%s may be only a part of an AOF, whose manifest cannot be read: %w", in.name, err)
	}
	return nil
}

func isEmptyFile(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.Size() == 0
}

func fileExists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// unlistedFiles looks for data that the manifest leaves out. A directory has such data if it was copied during a
// rewrite, or if the manifest has lost a line. Files that a rewrite has replaced do not count.
func (in *input) unlistedFiles() error {
	var incrementals []uint64
	for _, f := range in.files {
		if part, _ := aof.ParseName(filepath.Base(f.name)); part.IsIncremental {
			incrementals = append(incrementals, part.Seq)
		}
	}
	hasBase := len(incrementals) < len(in.files)
	dir := filepath.Dir(in.manifest)
	entries, _ := os.ReadDir(dir) // The listed files may be readable although the directory is not.
	for _, e := range entries {
		switch part, _ := aof.ParseName(e.Name()); {
		case part.Manifest != filepath.Base(in.manifest), isEmptyFile(filepath.Join(dir, e.Name())):
		case !part.IsIncremental && !hasBase:
			return fmt.Errorf("%s does not list the base file %s: %s", in.manifest, e.Name(), stopServerAdvice)
		case !part.IsIncremental, slices.Contains(incrementals, part.Seq):
		case len(incrementals) == 0, part.Seq > incrementals[0]:
			return fmt.Errorf("%s does not list the newer file %s: %s", in.manifest, e.Name(), stopServerAdvice)
		}
	}
	return nil
}

const stopServerAdvice = "shut the server down and import its AOF again"

// laterWrites returns an error if the input is an AOF that has changed since it was opened.
func (in *input) laterWrites() error {
	isAOF := in.manifest != "" || in.hasPreamble || len(in.logs) > 0
	changed := isAOF && slices.ContainsFunc(in.files, (*file).hasChanged)
	if in.manifest != "" {
		// After an AOF rewrite, the server continues in a new file.
		listed, err := readManifest(in.manifest)
		changed = changed || err != nil || len(listed) != len(in.files)
	}
	if changed {
		return fmt.Errorf("%s has changed since the import began: %s", in.name, stopServerAdvice)
	}
	return nil
}

// No file says which slots its master had, or how many masters there were. But keys spread evenly over the slots, so a
// missing master leaves a range of empty slots. These thresholds apply to the number of keys expected in that range.
// They are high because the slots of numbered keys are far from random: 100 such keys may leave half of the slots
// empty.
const (
	gapSuspicious = 30
	gapCertain    = 300
)

// coverage is the slots in which the inputs have keys.
type coverage struct {
	used [hashslot.Count]bool
	// isCluster is true if an input says that it is from a Redis Cluster.
	isCluster bool
}

// widestGap returns the longest range of unused slots, which may wrap around. It also estimates how many keys the
// range would have if it was as full as the other slots.
func (c *coverage) widestGap() (first, last int, expectedKeys float64) {
	start := slices.Index(c.used[:], true)
	width := 0
	usedSlots := 0
	previous := start
	for slot := start + 1; start >= 0 && slot <= start+hashslot.Count; slot++ {
		if !c.used[slot%hashslot.Count] {
			continue
		}
		if gap := slot - previous - 1; gap > width {
			first = previous + 1
			width = gap
		}
		usedSlots++
		previous = slot
	}
	// A few keys in neighboring slots prove nothing, so assume that the occupied range has at least 256 slots.
	// Random keys fill this share of the slots at -ln(1-share) keys per slot. The estimate is capped for few keys.
	share := float64(usedSlots) / float64(max(hashslot.Count-width, 256)+1)
	expectedKeys = min(-math.Log1p(-share)*float64(width), float64(usedSlots*usedSlots)/4)
	return first % hashslot.Count, (first + width - 1) % hashslot.Count, expectedKeys
}

// missingMasters returns an error if the inputs seem to lack a master of a Redis Cluster. Unless isCertain is true,
// that is only a suspicion.
func (c *coverage) missingMasters(inputs int) (isCertain bool, loss error) {
	const advice = "name the files of all masters in one command"
	first, last, expectedKeys := c.widestGap()
	ranges := fmt.Sprintf("%d-%d", first, last)
	if last < first {
		ranges = fmt.Sprintf("0-%d and %d-%d", last, first, hashslot.Count-1)
	}
	gapErr := fmt.Errorf("no key is in the slots %s, as if a master of a Redis Cluster was missing: %s", ranges, advice)
	isOneMaster := c.isCluster && inputs == 1
	switch {
	case expectedKeys >= gapCertain, expectedKeys >= gapSuspicious && isOneMaster:
		return true, gapErr
	case expectedKeys >= gapSuspicious:
		return false, gapErr
	case isOneMaster:
		return false, fmt.Errorf("the file is from one node of a Redis Cluster: if that has other masters, %s", advice)
	}
	return false, nil
}
