//go:build chaos

package chaos

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"

	"golang.org/x/sync/errgroup"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/bitrot"
)

// The bulk data makes the nodes of an unattended run store more than their caches hold. Each shard has two series of
// adjacent keys: one with small values, which are stored in tables, and one with large values, which are in blob files.
// A value depends only on its key, so every read can be checked.
const (
	smallValueBytes = 1 << 10
	largeValueBytes = 32 << 10
	seriesBytes     = 8 << 20
	bulkBytes       = 2 * seriesBytes * shards
	// A series consists of sections. Each is larger than a block, so the middles of two sections never share one.
	sectionBytes = 256 << 10
	sections     = seriesBytes / sectionBytes
	// Clients keep rewriting the first rewrittenSections of each series, which causes flushes and compactions.
	rewrittenSections = sections / 4
)

var bulkValueSizes = []int{smallValueBytes, largeValueBytes}

// section is a part of a series.
type section struct{ shard, valueBytes, number int }

func (s section) keys() (keys []string) {
	tag := keyOf(s.shard)
	for i := range sectionBytes / s.valueBytes {
		keys = append(keys, fmt.Sprintf("{%s}%d/%02d/%03d", tag, s.valueBytes>>10, s.number, i))
	}
	return keys
}

func (s section) value(key string) []byte { return bitrot.Value(key, s.valueBytes) }

// forEachSection calls action for all sections, several at a time.
func forEachSection(action func(section) error) error {
	var running errgroup.Group
	running.SetLimit(8)
	for number := range sections {
		for _, valueBytes := range bulkValueSizes {
			for shard := range shards {
				running.Go(func() error { return action(section{shard, valueBytes, number}) })
			}
		}
	}
	return running.Wait()
}

func writeBulk(ctx context.Context, c *client.Client) error {
	return forEachSection(func(s section) error {
		var puts []client.Op
		for _, key := range s.keys() {
			puts = append(puts, client.PutOp(key, s.value(key)))
		}
		_, err := c.Batch(ctx, puts...)
		return err
	})
}

// checkBulk reads all bulk data.
func checkBulk(ctx context.Context, c *client.Client) error {
	return forEachSection(func(s section) error {
		keys := s.keys()
		results, err := c.MultiGet(ctx, keys)
		for i, result := range results {
			if !bytes.Equal(result.Item.Value, s.value(keys[i])) {
				return fmt.Errorf("%s has a wrong value of %d bytes: %v", keys[i], len(result.Item.Value), result.Err)
			}
		}
		return err
	})
}

// useBulk reads or rewrites a random key through a door. It reports whether that succeeded, and returns an error only
// for a wrong response.
func useBulk(d door) (succeeded bool, wrong error) {
	ctx, cancel := context.WithTimeout(context.Background(), opTimeout)
	defer cancel()
	s := section{rand.IntN(shards), bulkValueSizes[rand.IntN(len(bulkValueSizes))], rand.IntN(sections)}
	keys := s.keys()
	key := keys[rand.IntN(len(keys))]
	if s.number < rewrittenSections {
		_, err := d.store.Put(ctx, key, s.value(key))
		return err == nil, nil
	}
	item, err := d.store.Get(ctx, key)
	hasWrongValue := err == nil && !bytes.Equal(item.Value, s.value(key))
	if errors.Is(err, client.ErrNotFound) || hasWrongValue {
		return false, fmt.Errorf("a %s client read a wrong value of %d bytes from %s: %v", d.pacer.port, len(item.Value), key, err)
	}
	return err == nil, nil
}
