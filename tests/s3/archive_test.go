package s3

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// noGroups is a cluster without data. Its only node denies every call, so the archive records no users.
type noGroups struct{ grpc.ClientConnInterface }

func (noGroups) Map(context.Context) (*shardmap.Map, error) {
	return &shardmap.Map{
		ClusterID: "c",
		Nodes:     []shardmap.Node{{ID: 1, Addr: "n1:7000"}},
		Groups:    []shardmap.Group{{ID: raft.ConfigGroup, Members: []shardmap.Member{{Replica: 1, Node: 1}}}},
	}, nil
}

func (c noGroups) Conn(string) (grpc.ClientConnInterface, error) { return c, nil }

func (noGroups) Invoke(context.Context, string, any, any, ...grpc.CallOption) error {
	return status.Error(codes.PermissionDenied, "denied")
}

// TestAnArchiveWaitsForTheServer checks that an archive (a continuous backup) survives a server
// outage that outlasts its lock on the repository. An archive that the server refuses from the
// start must exit instead.
func TestAnArchiveWaitsForTheServer(t *testing.T) {
	const outage = 55 * time.Second
	eachServer(t, func(t *testing.T, p *proxy) {
		if strings.HasSuffix(t.Name(), "versitygw") {
			t.Skip("one server is enough, because the proxy causes the outage")
		}
		repo := createRepository(t, p, "")
		ctx, stop := context.WithTimeout(t.Context(), 4*time.Minute)
		defer stop()
		var outageStart time.Time
		var messages []string
		a := backup.Archive{Cluster: noGroups{}, Repository: repo, Interval: time.Second,
			Save: func(ctx context.Context, r *backup.Record) error {
				r.Cut = time.Now().UnixMilli()
				return backup.Save(ctx, repo, r)
			},
			AfterSave: func(context.Context, *backup.Record) error {
				switch {
				case outageStart.IsZero():
					outageStart = time.Now()
					p.set(func() {
						p.decide = func(*http.Request) fault {
							if time.Since(outageStart) < outage {
								return faultDisconnect
							}
							return noFault
						}
					})
				case time.Since(outageStart) > outage:
					stop()
				}
				return nil
			},
			OnStall: func(reason error, waited time.Duration) { messages = append(messages, fmt.Sprint(reason, " ", waited)) },
		}
		err := a.Run(ctx)
		if !errors.Is(err, context.Canceled) || time.Since(outageStart) > outage+time.Minute {
			t.Errorf("the archive ended %v after the outage began, with error %v; want it to resume soon after the outage", time.Since(outageStart), err)
		}
		if len(messages) != 2 || !strings.Contains(messages[0], p.bucket) || !strings.Contains(messages[0], "closed") || !strings.HasPrefix(messages[1], "<nil>") {
			t.Errorf("the archive reported %q, want the reason why it waits, and then that it has resumed", messages)
		}
		p.set(func() { p.decide = func(*http.Request) fault { return faultForbid } })
		a = backup.Archive{Cluster: noGroups{}, Repository: repo, Interval: time.Second, OnStall: a.OnStall}
		if err := a.Run(t.Context()); err == nil || errors.Is(err, repository.ErrUnavailable) {
			t.Errorf("with a server that forbids everything, the archive returned %v, want a permanent error", err)
		}
	})
}
