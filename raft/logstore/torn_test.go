package logstore

import (
	"bytes"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/flotilla-kv/flotilla/raft"
)

// tornImage is the disk after a power failure during a sync. Each block written since the last sync survives with some
// probability.
type tornImage struct {
	fs *vfs.MemFS
	// percent is the probability with which each unsynced block has survived.
	percent int
	// acked is the last index that was acknowledged before the failure.
	acked raft.Index
}

// powerCuts copies the disk just before some of the syncs, as a power failure
// would leave it.
type powerCuts struct {
	mem *vfs.MemFS
	// rng and images are guarded by the channel semaphore, because the log's
	// writer and the evidence writer sync concurrently.
	rng       *rand.Rand
	semaphore chan struct{}
	acked     atomic.Uint64
	images    []tornImage
}

func (c *powerCuts) String() string { return "power cuts" }

// tornImagesMax limits the memory that the test uses.
const tornImagesMax = 99

// MaybeError implements errorfs.Injector.
func (c *powerCuts) MaybeError(op errorfs.Op) error {
	if !isSync(op) || c.acked.Load() == 0 {
		return nil
	}
	c.semaphore <- struct{}{}
	defer func() { <-c.semaphore }()
	if len(c.images) < tornImagesMax && c.rng.IntN(3) == 0 {
		percent := 1 + len(c.images)
		acked := raft.Index(c.acked.Load())
		fs := c.mem.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: percent, RNG: c.rng})
		c.images = append(c.images, tornImage{fs, percent, acked})
	}
	return nil
}

// TestAnyPartOfWhatWasNotSynced simulates power failures during a sync, which leave any subset of the unsynced blocks.
// All acknowledged writes must survive. Other writes must survive completely and in order, or not at all. The store
// must not conclude that the log has lost entries.
func TestAnyPartOfWhatWasNotSynced(t *testing.T) {
	mem := vfs.NewCrashableMem()
	cuts := &powerCuts{mem: mem, rng: rand.New(rand.NewPCG(1, 2)), semaphore: make(chan struct{}, 1)}
	o := testOptions(t, errorfs.Wrap(mem, cuts))
	o.SegmentBytes = 128 << 10
	o.EvidenceEvery = time.Millisecond
	s := mustOpen(t, o)
	id := replicaKey(2, 1)
	mustCreate(t, s, id)
	entryData := func(i raft.Index) []byte {
		return bytes.Repeat([]byte{byte(i), byte(i >> 8), 0xA5}, 1+int(i*i*37%5000))
	}
	const last = 400
	for i := raft.Index(1); i <= last; i++ {
		w := raft.Write{Entries: []raft.Entry{{Index: i, Term: 1, Data: entryData(i)}}}
		if i == 1 {
			w.HardState = &raft.HardState{Term: 1, Vote: 1}
		}
		if err := appendAndWait(s, Write{ID: id, Write: w}); err != nil {
			t.Fatal(err)
		}
		cuts.acked.Store(uint64(i))
		if i%50 == 0 {
			s.Compact(id, i-40)
		}
	}
	mustClose(t, s)
	if len(cuts.images) < 50 {
		t.Fatalf("the test took only %d images of the disk, want at least 50", len(cuts.images))
	}
	unackedSurvivors := 0
	for _, image := range cuts.images {
		unackedSurvivors += checkTorn(t, image, id, entryData)
	}
	if unackedSurvivors == 0 {
		t.Error("no unacknowledged write survived, so the test proves nothing")
	}
}

// checkTorn opens the store after a power failure and returns how many entries
// there are beyond the acknowledged ones.
func checkTorn(t *testing.T, image tornImage, id raft.ReplicaKey, entryData func(raft.Index) []byte) (unacked int) {
	t.Helper()
	s := mustOpen(t, testOptions(t, image.fs))
	defer mustClose(t, s)
	state, err := s.Load(id)
	if err != nil {
		t.Fatalf("%d %% of the unsynced blocks survived, %d acknowledged: %v", image.percent, image.acked, err)
	}
	if state.Suspect || s.Cut() {
		t.Fatalf("%d %% of the unsynced blocks survived, %d acknowledged: the log is reported as cut", image.percent, image.acked)
	}
	if state.Last < image.acked {
		t.Fatalf("%d %% of the unsynced blocks survived: the log ends at %d, %d was acknowledged", image.percent, state.Last, image.acked)
	}
	entries, err := s.Reader(id).Entries(state.First, state.Last+1, 1<<30)
	if err != nil {
		t.Fatal(err)
	}
	for i := range entries {
		if e := &entries[i]; !bytes.Equal(e.Data, entryData(e.Index)) {
			t.Fatalf("%d %% of the unsynced blocks survived: entry %d is not what was written", image.percent, e.Index)
		}
	}
	return int(state.Last - image.acked)
}
