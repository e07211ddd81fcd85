package node

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/bitrot"
	"github.com/flotilla-kv/flotilla/internal/testkit/size"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

func TestAViewFailsBeforeWritesDo(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		disks, ctx := cl.startOnAdjustableDisks(), t.Context()
		kv := cl.Client()
		overwrite := func() {
			for i := range 20 {
				succeed(kv.Put(ctx, fmt.Sprint(i), bitrot.Value(fmt.Sprint(i, time.Now()), 1000)))(t)
			}
			for i := range disks {
				mustBeNil(t, cl.Node(i).stores.states.Flush())
			}
		}
		pinnedBytes := func(i int) uint64 { return cl.Node(i).stores.states.Stats().PinnedBytes }
		overwrite()
		mustBeNil(t, kv.View(ctx, func(v *client.View) error {
			wait.For(t, "the view keeps old files", func() bool { overwrite(); return pinnedBytes(0)+pinnedBytes(1) > 0 })
			for range size.Choose(t, 1, 58) { // A test may take an hour of virtual time.
				overwrite()
				time.Sleep(time.Minute)
			}
			succeed(v.Count(ctx))(t)
			for _, d := range disks {
				d.free.Store(512<<20 + 20_000) // just above the reserve
			}
			var err error
			wait.For(t, "the view is dropped", func() bool { overwrite(); _, err = v.Count(ctx); return err != nil })
			if !errors.Is(err, client.ErrViewLost) || !strings.Contains(err.Error(), "its disk has no room") {
				t.Errorf("got %v, want ErrViewLost with the reason", err)
			}
			return nil
		}))
		wait.For(t, "the space returns", func() bool { overwrite(); return pinnedBytes(0)+pinnedBytes(1)+pinnedBytes(2) == 0 })
	})
}
