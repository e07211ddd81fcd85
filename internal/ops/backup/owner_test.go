package backup

import (
	"errors"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/ops/backup/repository"
)

// TestALocationBelongsToOneCluster checks that a second cluster cannot store backups at a location
// unless it takes the location over.
func TestALocationBelongsToOneCluster(t *testing.T) {
	open := func() *repository.Repository {
		r, err := repository.Create(t.Context(), t.TempDir(), repository.Options{})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { r.Close() })
		return r
	}
	record := func(cluster string, cut int64) *Record {
		r := backupRecord("", cut, 1, 2)
		r.ClusterID = cluster
		return r
	}
	// legacy was written by release 0.2.0, in which locations had no owner.
	current, legacy := open(), open()
	for _, r := range []*Record{record("a", 1000), record("b", 2000)} {
		if err := Save(t.Context(), legacy, r); err != nil {
			t.Fatal(err)
		}
	}
	for i, x := range []struct {
		repo        *repository.Repository
		cluster     string
		takeOver    bool
		wantRefusal bool
	}{
		{current, "a", false, false}, {current, "a", false, false}, {current, "b", false, true}, {current, "b", true, false}, {current, "b", false, false}, {current, "a", false, true},
		{legacy, "c", false, true}, {legacy, "a", false, false}, {legacy, "b", false, true}, {legacy, "b", true, false},
	} {
		if err := Own(t.Context(), x.repo, x.cluster, x.takeOver); errors.Is(err, ErrOtherCluster) != x.wantRefusal || !x.wantRefusal && err != nil {
			t.Errorf("step %d: %v, want it to be refused: %v", i, err, x.wantRefusal)
		}
	}
	// An archive of the previous owner may still be running.
	if err := Save(t.Context(), current, record("a", 3000)); !errors.Is(err, ErrOtherCluster) {
		t.Errorf("a cluster stores a backup after another has taken the place over: %v", err)
	}
	if err := Save(t.Context(), current, record("b", 3000)); err != nil {
		t.Error(err)
	}
}

// TestBelonging checks that a restore uses the backups of the cluster that owned the location at the
// requested time.
func TestBelonging(t *testing.T) {
	recordsOf := func(cluster string, cuts ...int64) (records []*Record) {
		for _, cut := range cuts {
			records = append(records, &Record{ClusterID: cluster, Cut: cut})
		}
		return records
	}
	// Cluster b was restored from the backups of a.
	replaced := append(recordsOf("a", 1000, 2000, 3000), recordsOf("b", 4000, 5000)...)
	overlapping := append(recordsOf("a", 1000, 3000, 5000), recordsOf("b", 2000, 4000, 6000)...)
	for _, x := range []struct {
		records  []*Record
		owner    string
		wallTime int64
		// want is empty if the user has to choose a cluster.
		want string
	}{
		{replaced, "", never, "b"}, {replaced, "b", never, "b"}, {replaced, "b", 2500, "a"}, {replaced, "b", 500, "a"}, {replaced, "b", 3500, "a"}, {replaced, "b", 4500, "b"},
		{overlapping, "a", never, "a"}, {overlapping, "b", never, "b"}, {overlapping, "a", 4000, "a"}, {overlapping, "", never, ""}, {overlapping, "c", 3000, ""},
	} {
		got, err := Belonging(x.records, x.owner, x.wallTime)
		if x.want == "" && err == nil || x.want != "" && (err != nil || got[0].ClusterID != x.want) {
			t.Errorf("owner %q, at %d: %v, %v, want %q", x.owner, x.wallTime, got, err, x.want)
		}
	}
}
