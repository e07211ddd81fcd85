//go:build process && long

package crowds

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	mathrand "math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
)

// TestViews opens views of many ages under full write load, and keeps them all. The first must last, and no write may fail.
func TestViews(t *testing.T) {
	const viewCount, viewEvery = 60, 500 * time.Millisecond
	w := newWorld(t)
	stopWriting := w.keepWriting(t)
	time.Sleep(viewCount * viewEvery)
	t.Logf("without views: peak %d MiB", w.peakMiB(t))

	end := make(chan struct{})
	var viewing sync.WaitGroup
	var lasting atomic.Int64
	estimate := 0.0
	for i := range viewCount {
		viewing.Go(func() {
			switch err := w.keepView(end); {
			case err == nil:
				lasting.Add(1)
			case i == 0, !errors.Is(err, client.ErrViewLost) && !errors.Is(err, client.ErrBusy):
				t.Errorf("view %d: %v", i, err)
			}
		})
		time.Sleep(viewEvery)
		estimate = max(estimate, w.Metric(0, "flotilla_view_memory_bytes"))
	}
	close(end)
	viewing.Wait()
	t.Logf("%d of %d views have lasted beside %d MiB of writes: peak %d MiB, views by their metric up to %.0f MiB",
		lasting.Load(), viewCount, stopWriting()>>20, w.peakMiB(t), estimate/(1<<20))
}

// keepView fails unless a view has the same keys at its beginning and when end is closed.
func (w *world) keepView(end <-chan struct{}) error {
	return w.kv.View(w.ctx, func(v *client.View) error {
		var versions [2]uint64
		for i := range versions {
			for item, err := range v.Scan(w.ctx, client.Limit(100)) {
				if err != nil {
					return err
				}
				versions[i] += item.Version
			}
			<-end
		}
		if versions[0] != versions[1] {
			return errors.New("its keys have changed")
		}
		return nil
	})
}

// keepWriting overwrites 300 MB of keys until stop is called, which returns the bytes that it has written.
func (w *world) keepWriting(t *testing.T) (stop func() (bytes int64)) {
	const writers, batchKeys, keyCount, valueBytes = 8, 200, 300_000, 1000
	kv := w.Client()
	ctx, cancel := context.WithCancel(w.ctx)
	var writing sync.WaitGroup
	var written atomic.Int64
	for range writers {
		writing.Go(func() {
			for ctx.Err() == nil {
				puts := make([]client.Op, batchKeys)
				for i := range puts {
					value := make([]byte, valueBytes)
					rand.Read(value)
					puts[i] = client.PutOp(fmt.Sprint(mathrand.N(keyCount)), value)
				}
				if _, err := kv.Batch(context.WithoutCancel(ctx), puts...); err != nil {
					t.Errorf("a write has failed: %v", err)
					return
				}
				written.Add(batchKeys * valueBytes)
			}
		})
	}
	stop = func() int64 {
		cancel()
		writing.Wait()
		return written.Load()
	}
	t.Cleanup(func() { stop() })
	return stop
}
