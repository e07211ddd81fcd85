// Scans checks the scans of the Go client against a model. It is compiled with the client of the newest release and with
// the current one. Only reverse.go may use API that the release lacks.
//
// Each worker owns a prefix, so it knows exactly what a scan must return. In each round it changes some keys, and lists them
// in several ways. The program prints the number of rounds until it gets SIGTERM, and exits with 1 after an error or a wrong
// result.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"maps"
	"math/rand/v2"
	"os"
	"os/signal"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/flotilla-kv/flotilla/client"
)

// A worker has at most folders times keysInFolder keys. That is more than a client merges from the first pages.
const folders, keysInFolder = 30, 30

func main() {
	servers := flag.String("servers", "", "gRPC addresses")
	timeout := flag.Duration("timeout", time.Minute, "the timeout of a call")
	reverse := flag.Bool("reverse", false, "scan backwards")
	flag.Parse()
	stopped, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	var mu sync.Mutex // guards rounds
	rounds := 0
	var workers sync.WaitGroup
	// A client with a zone reads from the followers in that zone.
	for _, zone := range []string{"", "b"} {
		c, err := client.New(client.Options{Servers: strings.Split(*servers, ","), Timeout: *timeout, PreferZone: zone})
		if err != nil {
			log.Fatal(err)
		}
		defer c.Close()
		w := &worker{client: c, prefix: fmt.Sprintf("scans/%d%s/", os.Getpid(), zone), reverse: *reverse, values: make(map[string]string)}
		workers.Go(func() {
			for changes := folders * keysInFolder * 2; stopped.Err() == nil; changes = 10 {
				if err := w.round(context.Background(), changes); err != nil {
					log.Fatalf("%s: %v", w.prefix, err)
				}
				mu.Lock()
				rounds++
				fmt.Println("round", rounds)
				mu.Unlock()
				time.Sleep(50 * time.Millisecond)
			}
		})
	}
	workers.Wait()
}

type worker struct {
	client  *client.Client
	prefix  string
	reverse bool
	// values is the model. It has the keys that exist.
	values map[string]string
}

func (w *worker) randomFolder() string { return fmt.Sprintf("%s%02d/", w.prefix, rand.N(folders)) }

func (w *worker) randomKey() string {
	return fmt.Sprintf("%s%02d", w.randomFolder(), rand.N(keysInFolder))
}

func (w *worker) round(ctx context.Context, changes int) error {
	if err := w.change(ctx, changes); err != nil {
		return err
	}
	folder, start, end := w.randomFolder(), w.randomKey(), w.prefix+"~"
	inFolder := w.keysIn(folder, folder+"~")
	limit := 1 + rand.N(60)
	return errors.Join(
		w.checkScan(ctx, "a folder", inFolder, folders*keysInFolder, client.Prefix(folder)),
		w.checkScan(ctx, "a range with a limit", w.keysIn(start, end), limit, client.Range(start, end), client.Limit(limit)),
		w.checkScan(ctx, "all keys", w.keysIn(w.prefix, end), folders*keysInFolder, client.Prefix(w.prefix)),
		w.checkCount(ctx, folder, inFolder),
		w.checkMirror(ctx, folder, inFolder))
}

// change puts and deletes random keys, and sometimes clears a small prefix.
func (w *worker) change(ctx context.Context, changes int) error {
	var ops []client.Op
	isChanged := make(map[string]bool)
	for range changes {
		key := w.randomKey()
		switch {
		case isChanged[key]:
		case rand.N(4) == 0:
			delete(w.values, key)
			ops = append(ops, client.DeleteOp(key))
		default:
			w.values[key] = fmt.Sprint(rand.Int())
			ops = append(ops, client.PutOp(key, []byte(w.values[key])))
		}
		isChanged[key] = true
	}
	results, err := w.client.Batch(ctx, ops...)
	for _, result := range results {
		if !errors.Is(result.Err, client.ErrNotFound) {
			err = errors.Join(err, result.Err)
		}
	}
	if err != nil || rand.N(4) > 0 {
		return err
	}
	key := w.randomKey()
	prefix := key[:len(key)-1]
	maps.DeleteFunc(w.values, func(key, _ string) bool { return strings.HasPrefix(key, prefix) })
	_, err = w.client.Clear(ctx, client.Prefix(prefix))
	return err
}

// keysIn returns the keys of the model from start up to end, in ascending order.
func (w *worker) keysIn(start, end string) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(w.values)), func(key string) bool { return key < start || key >= end })
}

// checkScan checks that a scan returns the first of the selected keys, up to the limit.
func (w *worker) checkScan(ctx context.Context, name string, selected []string, limit int, options ...client.ScanOption) error {
	want := slices.Clone(selected)
	if w.reverse {
		slices.Reverse(want)
		options = append(options, client.Reverse())
	}
	var items []client.Item
	for item, err := range w.client.Scan(ctx, options...) {
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		items = append(items, item)
	}
	return w.compare(name, items, want[:min(limit, len(want))])
}

func (w *worker) checkCount(ctx context.Context, prefix string, want []string) error {
	count, err := w.client.Count(ctx, client.Prefix(prefix))
	if err == nil && count != uint64(len(want)) {
		return fmt.Errorf("Count of %s is %d, want %d", prefix, count, len(want))
	}
	return err
}

func (w *worker) checkMirror(ctx context.Context, prefix string, want []string) error {
	mirror, err := w.client.Mirror(ctx, prefix)
	if err != nil {
		return fmt.Errorf("Mirror: %w", err)
	}
	defer mirror.Close()
	return w.compare("Mirror", mirror.Items(), want)
}

func (w *worker) compare(name string, items []client.Item, want []string) error {
	for i, item := range items[:min(len(items), len(want))] {
		if item.Key != want[i] || string(item.Value) != w.values[want[i]] {
			return fmt.Errorf("%s: item %d is %s=%s, want %s=%s", name, i, item.Key, item.Value, want[i], w.values[want[i]])
		}
	}
	if len(items) != len(want) {
		return fmt.Errorf("%s: got %d keys, want %d", name, len(items), len(want))
	}
	return nil
}
