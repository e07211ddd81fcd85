package backup

import (
	"cmp"
	"context"
	"testing"
	"time"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
)

// slowLog is a node with a long log, behind a link that carries bytesPerSecond.
type slowLog struct {
	flotillav1.BackupClient
	// bytesPerSecond is a plain number. Its type only saves conversions.
	bytesPerSecond time.Duration
}

func (l slowLog) ReadLog(ctx context.Context, q *flotillav1.ReadLogRequest, _ ...grpc.CallOption) (*flotillav1.ReadLogResponse, error) {
	bytes := time.Duration(cmp.Or(q.BytesMax, logPageBytes))
	return new(flotillav1.ReadLogResponse), tick.Sleep(ctx, bytes*time.Second/l.bytesPerSecond)
}

func TestTheLogIsReadOverASlowLink(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c := newCopier(twoNodes(), "", 2, nil)
		read := func(rate time.Duration) error {
			return c.tryEach(t.Context(), func(flotillav1.BackupClient) error {
				_, err := c.readLog(t.Context(), slowLog{bytesPerSecond: rate}, 1 /* afterIndex */, 1 /* term */)
				return err
			})
		}
		// Two reads over a slow link raise the timeout, and two over a fast link must lower it again.
		for _, rate := range []time.Duration{20_000, 20_000, 1 << 30, 1 << 30} {
			if err := read(rate); err != nil {
				t.Fatal(err)
			}
		}
		if c.timeout != 0 {
			t.Errorf("on a fast link the timeout is still doubled %d times, want 0", c.timeout)
		}
	})
}
