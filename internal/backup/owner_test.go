package backup

import (
	"errors"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/backup/repository"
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
	for i, step := range []struct {
		repo        *repository.Repository
		cluster     string
		takeOver    bool
		wantRefusal bool
	}{
		{repo: current, cluster: "a"},
		{repo: current, cluster: "a"},
		{repo: current, cluster: "b", wantRefusal: true},
		{repo: current, cluster: "b", takeOver: true},
		{repo: current, cluster: "b"},
		{repo: current, cluster: "a", wantRefusal: true},
		{repo: legacy, cluster: "c", wantRefusal: true},
		{repo: legacy, cluster: "a"},
		{repo: legacy, cluster: "b", wantRefusal: true},
		{repo: legacy, cluster: "b", takeOver: true},
	} {
		err := EnsureOwner(t.Context(), step.repo, step.cluster, step.takeOver)
		isOtherError := !step.wantRefusal && err != nil
		if errors.Is(err, ErrOtherCluster) != step.wantRefusal || isOtherError {
			t.Errorf("step %d: got the error %v, want a refusal: %v", i, err, step.wantRefusal)
		}
	}
	// An archive of the previous owner may still be running.
	if err := Save(t.Context(), current, record("a", 3000)); !errors.Is(err, ErrOtherCluster) {
		t.Errorf("saving a record of the previous owner returned %v, want ErrOtherCluster", err)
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
	for _, test := range []struct {
		records  []*Record
		owner    string
		wallTime int64
		// want is empty if the user has to choose a cluster.
		want string
	}{
		// If wallTime is the constant never, the case asks for the latest records.
		{records: replaced, owner: "", wallTime: never, want: "b"},
		{records: replaced, owner: "b", wallTime: never, want: "b"},
		{records: replaced, owner: "b", wallTime: 2500, want: "a"},
		{records: replaced, owner: "b", wallTime: 500, want: "a"},
		{records: replaced, owner: "b", wallTime: 3500, want: "a"},
		{records: replaced, owner: "b", wallTime: 4500, want: "b"},
		{records: overlapping, owner: "a", wallTime: never, want: "a"},
		{records: overlapping, owner: "b", wallTime: never, want: "b"},
		{records: overlapping, owner: "a", wallTime: 4000, want: "a"},
		{records: overlapping, owner: "", wallTime: never, want: ""},
		{records: overlapping, owner: "c", wallTime: 3000, want: ""},
	} {
		got, err := RecordsOfOwnerAt(test.records, test.owner, test.wallTime)
		wronglyFound := test.want == "" && err == nil
		wronglyChosen := test.want != "" && (err != nil || got[0].ClusterID != test.want)
		if wronglyFound || wronglyChosen {
			t.Errorf("owner %q, time %d: got the records %v and the error %v, want those of cluster %q", test.owner, test.wallTime, got, err, test.want)
		}
	}
}
