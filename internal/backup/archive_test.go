package backup

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// TestAnArchiveGoesOn checks that an error ends an archive only before its first record. After that the archive retries
// forever, and reports each outage once. In the table, "on" is the report that the archive has resumed.
func TestAnArchiveGoesOn(t *testing.T) {
	errDiskFull := errors.New("the disk is full")
	for _, test := range []struct {
		name string
		// failingAttempts lists the calls of Save that fail, counting from 1.
		failingAttempts []int
		reports         string
	}{
		{"at the start", []int{1}, ""},
		{"later", []int{3, 4, 5}, "the disk is full, on"},
		{"twice", []int{2, 4}, "the disk is full, on, the disk is full, on"},
	} {
		t.Run(test.name, func(t *testing.T) {
			repo, err := repository.Create(t.Context(), t.TempDir(), repository.Options{})
			if err != nil {
				t.Fatal(err)
			}
			defer repo.Close()
			bubble.Test(t, func(t *testing.T) {
				ctx, stop := context.WithCancel(t.Context())
				defer stop()
				var reports []string
				attempts := 0
				a := Archive{Cluster: emptyCluster(), Repository: repo, Interval: 10 * time.Second,
					Save: func(context.Context, *Record) error {
						attempts++
						if slices.Contains(test.failingAttempts, attempts) {
							return errDiskFull
						}
						return nil
					},
					AfterSave: func(context.Context, *Record) error {
						if attempts == 10 {
							stop()
						}
						return nil
					},
					OnStall: func(reason error, _ time.Duration) {
						if reason == nil {
							reports = append(reports, "on")
						} else {
							reports = append(reports, reason.Error())
						}
					},
				}
				err := a.Run(ctx)
				if atStart := test.reports == ""; atStart != errors.Is(err, errDiskFull) || atStart == errors.Is(err, context.Canceled) {
					t.Errorf("the archive ended with %v, want a full disk only if the first attempt fails, and otherwise a cancellation", err)
				}
				if strings.Join(reports, ", ") != test.reports {
					t.Errorf("the archive reported %q, want %s", reports, test.reports)
				}
			})
		})
	}
}

// TestAnArchiveNeverGivesUp checks that an archive retries a group until it responds, whereas a backup gives up after
// two minutes.
func TestAnArchiveNeverGivesUp(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		reports := 0
		availableAt := time.Now().Add(5 * time.Hour)
		callNode := func(flotillav1.BackupClient) error {
			if time.Now().Before(availableAt) {
				return status.Error(codes.Unavailable, "connection refused")
			}
			return nil
		}
		r := replicas{cluster: twoNodes(), id: 2}
		if err := r.tryEach(t.Context(), callNode); err == nil || time.Now().After(availableAt) {
			t.Errorf("a backup returned %v at %v, want it to give up before %v", err, time.Now(), availableAt)
		}
		r.stalls = &StallReporter{Report: func(error, time.Duration) { reports++ }}
		if err := r.tryEach(t.Context(), callNode); err != nil || reports < 20 || reports > 40 {
			t.Errorf("the archive got the error %v and reported the stall %d times, want no error and 20 to 40 reports", err, reports)
		}
	})
}

// downCluster is a cluster whose config group is unavailable for a while.
type downCluster struct {
	Cluster
	availableAt time.Time
}

func (a *downCluster) Map(ctx context.Context) (*shardmap.Map, error) {
	if time.Now().Before(a.availableAt) {
		return nil, errors.New("no node answers")
	}
	return a.Cluster.Map(ctx)
}

// TestARestartedArchiveWaitsForTheCluster checks that an archive with earlier records waits for an unavailable cluster
// instead of failing at startup.
func TestARestartedArchiveWaitsForTheCluster(t *testing.T) {
	repo, err := repository.Create(t.Context(), t.TempDir(), repository.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer repo.Close()
	if err := Save(t.Context(), repo, &Record{ClusterID: "c", Cut: 1000, Archived: true, Groups: []Group{{ID: 2}}}); err != nil {
		t.Fatal(err)
	}
	bubble.Test(t, func(t *testing.T) {
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		saved := false
		a := Archive{Cluster: &downCluster{emptyCluster(), time.Now().Add(time.Hour)}, Repository: repo, Interval: 10 * time.Second,
			Save:      func(context.Context, *Record) error { saved = true; return nil },
			AfterSave: func(context.Context, *Record) error { stop(); return nil },
			OnStall:   func(error, time.Duration) {},
		}
		if err := a.Run(ctx); !errors.Is(err, context.Canceled) || !saved {
			t.Errorf("the archive ended with %v (saved a record: %v), want a cancellation after a saved record", err, saved)
		}
	})
}

// emptyCluster returns a cluster with one node, and without data groups and users.
func emptyCluster() *keepLogRecorder {
	return &keepLogRecorder{mapOnly: &mapOnly{ClusterID: "c", Nodes: []shardmap.Node{{ID: 1}},
		Groups: []shardmap.Group{{ID: raft.ConfigGroup, Members: []shardmap.Member{{Node: 1}}}}}}
}

// keepLogRecorder is a cluster that gives empty responses, and records the requests to retain logs.
type keepLogRecorder struct {
	*mapOnly
	// mu guards requests.
	mu       sync.Mutex
	requests []*flotillav1.KeepLogRequest
}

func (m *keepLogRecorder) Conn(string) (grpc.ClientConnInterface, error) {
	return recordingNode{m}, nil
}

type recordingNode struct {
	*keepLogRecorder
}

func (n recordingNode) NewStream(context.Context, *grpc.StreamDesc, string, ...grpc.CallOption) (grpc.ClientStream, error) {
	return nil, errors.New("there are no streams")
}

func (n recordingNode) Invoke(_ context.Context, _ string, q, _ any, _ ...grpc.CallOption) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if q, ok := q.(*flotillav1.KeepLogRequest); ok {
		n.requests = append(n.requests, q)
	}
	return nil
}

// TestEndAnArchive checks that EndArchive needs only the name of the location, which may no longer exist.
func TestEndAnArchive(t *testing.T) {
	cluster := emptyCluster()
	if err := EndArchive(t.Context(), cluster, "/mnt/gone"); err != nil || len(cluster.requests) != 1 || !cluster.requests[0].Ended || cluster.requests[0].Archive != "/mnt/gone" {
		t.Errorf("EndArchive returned %v and sent %v, want one request that ends the archive /mnt/gone", err, cluster.requests)
	}
}

// TestABackupWaitsForTheConfigGroup checks that the config group gets the same timeout as other groups. This matters if
// all nodes are killed at once.
func TestABackupWaitsForTheConfigGroup(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		for _, test := range []struct {
			outage      time.Duration
			wantSuccess bool
		}{
			{outage: groupTimeout - 5*time.Second, wantSuccess: true},
			{outage: groupTimeout + 5*time.Second, wantSuccess: false},
		} {
			s := series{cluster: &downCluster{twoNodes(), time.Now().Add(test.outage)}, ctx: t.Context()}
			if err := s.refreshMap(); (err == nil) != test.wantSuccess {
				t.Errorf("after an outage of %v, refreshMap returned %v, want success: %t", test.outage, err, test.wantSuccess)
			}
		}
	})
}

// TestALogIsGoneOnlyIfNoReplicaHasIt checks that tryEach waits for a replica that has the log but is still starting.
// The other replica lacks the log, because it has received a snapshot.
func TestALogIsGoneOnlyIfNoReplicaHasIt(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r := replicas{cluster: twoNodes(), id: 2}
		calls, startsAt := 0, time.Now().Add(10*time.Second)
		err := r.tryEach(t.Context(), func(flotillav1.BackupClient) error {
			switch calls++; {
			case calls%2 == 1:
				return errLogGone
			case time.Now().Before(startsAt):
				return status.Error(codes.Unavailable, "connection refused")
			}
			return nil
		})
		if err != nil {
			t.Errorf("tryEach returned %v, although the second replica has the log", err)
		}
		began := time.Now()
		if err := r.tryEach(t.Context(), func(flotillav1.BackupClient) error { return errLogGone }); !errors.Is(err, errLogGone) || time.Since(began) > time.Second {
			t.Errorf("no replica has the log: tryEach returned %v after %v, want errLogGone within a second", err, time.Since(began))
		}
	})
}
