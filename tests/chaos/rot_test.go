//go:build chaos

package chaos

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"net/http"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/bitrot"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
)

// damage is a flipped bit that may not have been repaired yet.
type damage struct {
	node   int
	groups bitrot.Groups
	at     time.Time
	// confined is true if the bit is in a section of the bulk data that no client writes, and that has no other
	// flipped bit on any disk. Such damage stops no replica.
	confined bool
}

// keepsGoodCopies reports whether a group can repair all of its damage. That is so if one of its replicas is free of
// damage, or if all damage is confined. survivors lists the nodes with a replica that will not be lost before then.
func keepsGoodCopies(group uint64, survivors []int, all []damage) bool {
	allConfined, intact := true, slices.Clone(survivors)
	for _, d := range all {
		if d.groups.Contains(group) {
			allConfined = allConfined && d.confined
			intact = allExcept(intact, d.node)
		}
	}
	return len(intact) > 0 || (allConfined && len(survivors) > 1)
}

// rot flips bits on the disks of an unattended run.
type rot struct {
	*unattended
	random *rand.Rand
	// unrepaired has the damage that may still exist.
	unrepaired []damage
	// usedSections has the sections in which a bit has been flipped.
	usedSections map[section]bool
	// flippedFiles counts the flips by the extension of their file, and flippedNodes by node.
	flippedFiles map[string]int
	flippedNodes map[int]int
}

func newRot(u *unattended, seed uint64) *rot {
	return &rot{unattended: u, random: rand.New(rand.NewPCG(seed, 5)),
		usedSections: make(map[section]bool), flippedFiles: make(map[string]int), flippedNodes: make(map[int]int)}
}

// work follows the script. On each disk, it usually tries to flip a bit in the bulk data, one anywhere in a table, and
// one anywhere in a blob file. It leaves out a flip that could destroy the last good copy of a record.
func (r *rot) work(ctx context.Context) {
	const drawsMax = 16
	for _, f := range r.script.flips {
		if !sleep(ctx, f.at-r.recording.now()) {
			return
		}
		r.forgetRepaired()
		dir := r.cluster.Nodes[f.node].DataDir
		inBulk := func() bool { return r.flipInBulk(f.node) }
		inTable := func() bool { return r.flipInFile(f.node, bitrot.Tables(dir)) }
		inBlob := func() bool { return r.flipInFile(f.node, bitrot.Blobs(dir)) }
		attempts := []func() bool{inBulk, inTable, inBlob}
		if f.bulkOnly {
			attempts = []func() bool{inBulk, inBulk}
		}
		for _, attempt := range attempts {
			for range drawsMax {
				if r.recording.now() >= r.script.faultsEnd || attempt() {
					break
				}
			}
		}
	}
}

func (r *rot) flipInFile(node int, files []string) (flipped bool) {
	b, groups, ok := bitrot.Draw(r.cluster.t, r.random, files)
	d := damage{node: node, groups: groups}
	return ok && r.allows(d) && r.flip(d, b, fmt.Sprintf("groups %d to %d", groups.First, min(groups.Last, 999)))
}

// flipInBulk flips a bit of the value in the middle of a random section.
func (r *rot) flipInBulk(node int) (flipped bool) {
	s := section{r.random.IntN(shards), bulkValueSizes[r.random.IntN(len(bulkValueSizes))], rewrittenSections + r.random.IntN(sections-rewrittenSections)}
	group := uint64(r.clients.store.Map().Shards[s.shard].Group)
	d := damage{node: node, groups: bitrot.Groups{First: group, Last: group}, confined: true}
	if r.usedSections[s] || !slices.Contains(r.voters()[group], node) || !r.allows(d) {
		return false
	}
	r.usedSections[s] = true
	keys := s.keys()
	key := keys[len(keys)/2]
	files := bitrot.Tables(r.cluster.Nodes[node].DataDir)
	if s.valueBytes == largeValueBytes {
		files = bitrot.Blobs(r.cluster.Nodes[node].DataDir)
	}
	value := s.value(key)
	for _, path := range files {
		if bits := bitrot.FindIn(r.cluster.t, path, value); len(bits) > 0 {
			return r.flip(d, bits[0], fmt.Sprintf("%s of group %d", key, group))
		}
	}
	return false
}

func (r *rot) flip(d damage, b bitrot.Bit, description string) (flipped bool) {
	if r.recording.now() >= r.script.faultsEnd {
		return false // The search for the bit has taken too long.
	}
	if err := b.Flip(); errors.Is(err, fs.ErrNotExist) || !r.must(err) {
		return false
	}
	d.at = time.Now()
	r.unrepaired = append(r.unrepaired, d)
	r.flippedFiles[filepath.Ext(b.Path)]++
	r.flippedNodes[d.node]++
	r.recording.mark(bitFlip, r.recording.now(), 0, "")
	r.logEvent(bitFlip, r.names([]int{d.node}), fmt.Sprintf("%s at %d: %s", filepath.Base(b.Path), b.Offset, description))
	return true
}

// allows reports whether all groups keep good copies if there is further damage.
func (r *rot) allows(d damage) bool {
	// Damage is found within two periods, and its repair takes less than another one.
	repairedBy := r.recording.now() + 3*r.script.verifyEvery
	all := append(slices.Clip(r.unrepaired), d)
	for group, voters := range r.voters() {
		survivors := slices.DeleteFunc(slices.Clone(voters), func(i int) bool { return r.script.isLostBy(i, repairedBy) })
		if d.groups.Contains(group) && slices.Contains(voters, d.node) && !keepsGoodCopies(group, survivors, all) {
			return false
		}
	}
	return true
}

// voters returns the nodes with a voting replica of each group, according to the Go client's shard map.
func (r *rot) voters() map[uint64][]int {
	m, byGroup := r.clients.store.Map(), make(map[uint64][]int)
	for _, g := range m.Groups {
		for _, member := range g.Members {
			if n, ok := m.Node(member.Node); ok && !member.Learner {
				byGroup[uint64(g.ID)] = append(byGroup[uint64(g.ID)], slices.Index(r.cluster.Servers(), n.Addr))
			}
		}
	}
	return byGroup
}

// forgetRepaired drops the damage that is known to be gone.
func (r *rot) forgetRepaired() {
	cleanSince := make(map[int]time.Time)
	r.unrepaired = slices.DeleteFunc(r.unrepaired, func(d damage) bool {
		if r.script.isLostBy(d.node, r.recording.now()) {
			return true
		}
		if _, asked := cleanSince[d.node]; !asked {
			cleanSince[d.node] = r.cleanSince(d.node)
		}
		return cleanSince[d.node].After(d.at)
	})
}

// cleanSince returns a time such that a node has found and repaired all earlier damage. It returns the zero time if
// there is none, or if the node does not respond.
func (r *rot) cleanSince(node int) time.Time {
	response, err := (&http.Client{Transport: r.cluster.HTTPClient(nil).Transport, Timeout: time.Second}).Get("http://" + r.cluster.HTTP(node) + "/metrics")
	if err != nil {
		return time.Time{}
	}
	defer response.Body.Close()
	page, err := io.ReadAll(response.Body)
	checkBegan, checkErr := cluster.MetricIn(string(page), "flotilla_files_checked_timestamp_seconds")
	replicas, replicasErr := cluster.MetricIn(string(page), "flotilla_replicas_damaged")
	files, filesErr := cluster.MetricIn(string(page), "flotilla_files_damaged")
	if errors.Join(err, checkErr, replicasErr, filesErr) != nil || replicas+files > 0 {
		return time.Time{}
	}
	return time.Unix(int64(checkBegan), 0)
}

// check checks that bits have flipped on all disks that the run began with, and in both kinds of files.
func (r *rot) check() {
	for i := range firstZones {
		if r.flippedNodes[i] == 0 {
			r.problem("no bit has flipped on the disk of %s", r.cluster.Nodes[i].Name)
		}
	}
	if r.flippedFiles[".sst"] == 0 || r.flippedFiles[".blob"] == 0 {
		r.problem("bits have flipped only in these kinds of files: %v", r.flippedFiles)
	}
}

func TestKeepsGoodCopies(t *testing.T) {
	group2 := bitrot.Groups{First: 2, Last: 2}
	anywhere := func(node int) damage { return damage{node: node, groups: group2} }
	confined := func(node int) damage { return damage{node: node, groups: group2, confined: true} }
	for _, test := range []struct {
		name      string
		survivors []int
		damage    []damage
		want      bool
	}{
		{"one replica is intact", []int{0, 1, 2}, []damage{anywhere(0), anywhere(1)}, true},
		{"the intact replica will be lost", []int{0, 1}, []damage{anywhere(0), anywhere(1)}, false},
		{"all damage is confined", []int{0, 1}, []damage{confined(0), confined(1)}, true},
		{"no replica is intact, and one may stop", []int{0, 1, 2}, []damage{confined(0), confined(1), anywhere(2)}, false},
		{"the only survivor is damaged", []int{0}, []damage{confined(0)}, false},
		{"the damage is in another group", []int{0}, []damage{{node: 0, groups: bitrot.Groups{First: 3, Last: 9}}}, true},
	} {
		if got := keepsGoodCopies(2, test.survivors, test.damage); got != test.want {
			t.Errorf("%s: got %v, want %v", test.name, got, test.want)
		}
	}
}
