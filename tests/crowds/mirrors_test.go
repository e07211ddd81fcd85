//go:build process && long

package crowds

import (
	"context"
	"flag"
	"fmt"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/tests/internal/crowd"
)

// mirrorsPerChild keeps the connections of one process within a common limit of open files.
const mirrorsPerChild = 250

// TestMirrors starts 5,000 clients, each with a mirror, for each 2 GiB of memory. None may be refused,
// and all must see a later write.
func TestMirrors(t *testing.T) {
	w := newWorld(t)
	stopBystander := w.startChild(t, "bystander")
	testStart := time.Now()
	var children []func() string
	for range 5000 * *memoryMiB / 2048 / mirrorsPerChild {
		children = append(children, w.startChild(t, "mirrors"))
		t.Logf("%d mirrors after %.0f s: peak %d MiB", len(children)*mirrorsPerChild, time.Since(testStart).Seconds(), w.peakMiB(t))
	}
	latencies := stopBystander()
	if _, err := w.Client().Lock(w.ctx, "free"); err != nil {
		t.Errorf("a new program cannot get a free lock: %v", err)
	}
	began := time.Now()
	if _, err := w.kv.Put(w.ctx, crowd.NewSetting, make([]byte, 1000)); err != nil {
		t.Fatal(err)
	}
	for _, stop := range children {
		stop()
	}
	t.Logf("%d mirrors had the write and ended within %.1f s; %s peak %d MiB",
		len(children)*mirrorsPerChild, time.Since(began).Seconds(), latencies, w.peakMiB(t))
}

// runMirrors mirrors a prefix with many clients. The test cancels untilWritten after it has written
// crowd.NewSetting. runMirrors then waits until all mirrors have that key.
func runMirrors(untilWritten context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(untilWritten), 6*crowd.Timeout)
	defer cancel()
	mirrors := make([]*client.Mirror, mirrorsPerChild)
	var starting errgroup.Group
	starting.SetLimit(16)
	for i := range mirrors {
		kv, err := client.New(client.Options{Servers: []string{flag.Arg(0)}})
		if err != nil {
			return err
		}
		starting.Go(func() (err error) {
			defer time.AfterFunc(crowd.StartTimeout, cancel).Stop()
			mirrors[i], err = kv.Mirror(ctx, "config/")
			return err
		})
	}
	if err := starting.Wait(); err != nil {
		return err
	}
	fmt.Print(ready)
	<-untilWritten.Done()
	for _, mirror := range mirrors {
		if err := crowd.AwaitNewSetting(ctx, mirror); err != nil {
			return err
		}
	}
	return nil
}
