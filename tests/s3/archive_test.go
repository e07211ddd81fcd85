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

	"github.com/flotilla-kv/flotilla/internal/ops/backup"
	"github.com/flotilla-kv/flotilla/internal/ops/backup/repository"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// noGroups is a cluster without data.
type noGroups struct{}

func (noGroups) Map(context.Context) (*shardmap.Map, error) {
	return &shardmap.Map{ClusterID: "c"}, nil
}
func (noGroups) Conn(string) (grpc.ClientConnInterface, error) { return nil, errors.New("no nodes") }

// TestAnArchiveWaitsForTheServer: it survives a server that is away for longer than its lock lasts. Before it has reached the server once, it ends.
func TestAnArchiveWaitsForTheServer(t *testing.T) {
	const away = 55 * time.Second
	eachServer(t, func(t *testing.T, p *proxy) {
		if strings.HasSuffix(t.Name(), "versitygw") {
			t.Skip("the proxy does not let either server answer")
		}
		to := create(t, p, "")
		ctx, stop := context.WithTimeout(t.Context(), 4*time.Minute)
		defer stop()
		var gone time.Time
		var said []string
		a := backup.Archive{Cluster: noGroups{}, To: to, Every: time.Second,
			Save: func(ctx context.Context, r *backup.Record) error {
				r.Cut = time.Now().UnixMilli()
				return backup.Save(ctx, to, r)
			},
			Saved: func(context.Context, *backup.Record) error {
				switch {
				case gone.IsZero():
					gone = time.Now()
					p.set(func() {
						p.decide = func(*http.Request) trouble {
							if time.Since(gone) < away {
								return refuse
							}
							return none
						}
					})
				case time.Since(gone) > away:
					stop()
				}
				return nil
			},
			Waits: func(reason error, waited time.Duration) { said = append(said, fmt.Sprint(reason, " ", waited)) },
		}
		err := a.Run(ctx)
		if !errors.Is(err, context.Canceled) || time.Since(gone) > away+time.Minute {
			t.Errorf("it ended after %v with %v", time.Since(gone), err)
		}
		if len(said) != 2 || !strings.Contains(said[0], p.bucket) || !strings.Contains(said[0], "closed") || !strings.HasPrefix(said[1], "<nil>") {
			t.Errorf("it said %q, want why it waits, and that it goes on", said)
		}
		p.set(func() { p.decide = func(*http.Request) trouble { return forbid } })
		a = backup.Archive{Cluster: noGroups{}, To: to, Every: time.Second, Waits: a.Waits}
		if err := a.Run(t.Context()); err == nil || errors.Is(err, repository.ErrAway) {
			t.Errorf("the server refuses everything: %v", err)
		}
	})
}
