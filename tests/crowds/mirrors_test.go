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
)

// mirrorsOfChild keeps the connections of one process within a common limit of open files.
const mirrorsOfChild = 250

// TestMirrors starts 5,000 programs for each 2 GiB of memory. None may be refused, and all must see a later write.
func TestMirrors(t *testing.T) {
	w := newWorld(t)
	stopBystander := w.startChild(t, "bystander")
	first := time.Now()
	var children []func() string
	for range 5000 * *memoryMiB / 2048 / mirrorsOfChild {
		children = append(children, w.startChild(t, "mirrors"))
		t.Logf("%d mirrors after %.0f s: peak %d MiB", len(children)*mirrorsOfChild, time.Since(first).Seconds(), w.peakMiB(t))
	}
	latencies := stopBystander()
	if _, err := w.Client().Lock(w.ctx, "free"); err != nil {
		t.Errorf("a new program cannot get a free lock: %v", err)
	}
	began := time.Now()
	if _, err := w.kv.Put(w.ctx, newSetting, make([]byte, 1000)); err != nil {
		t.Fatal(err)
	}
	for _, stop := range children {
		stop()
	}
	t.Logf("%d mirrors had the write and ended within %.1f s; %s peak %d MiB",
		len(children)*mirrorsOfChild, time.Since(began).Seconds(), latencies, w.peakMiB(t))
}

// runMirrors mirrors a prefix with many clients. When written ends, it waits until all have newSetting.
func runMirrors(written context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(written), 6*patience)
	defer cancel()
	mirrors := make([]*client.Mirror, mirrorsOfChild)
	var starting errgroup.Group
	starting.SetLimit(16)
	for i := range mirrors {
		kv, err := client.New(client.Options{Servers: []string{flag.Arg(0)}})
		if err != nil {
			return err
		}
		starting.Go(func() (err error) {
			defer time.AfterFunc(startTime, cancel).Stop()
			mirrors[i], err = kv.Mirror(ctx, "config/")
			return err
		})
	}
	if err := starting.Wait(); err != nil {
		return err
	}
	fmt.Print(ready)
	<-written.Done()
	for _, mirror := range mirrors {
		if err := awaitNewSetting(ctx, mirror); err != nil {
			return err
		}
	}
	return nil
}
