//go:build present

package main

import (
	"context"
	"log"
	"time"

	"github.com/flotilla-kv/flotilla/client/partition"
	"github.com/flotilla-kv/flotilla/tests/internal/partitioned/journal"
)

func withLimit(o partition.Options) partition.Options {
	o.MaxPartitions = *maxPartitions
	return o
}

func isReady(w *partition.Worker[*counters]) bool { return w.Ready() == nil }

func onClose(p *partition.Partition, f func(context.Context) error) { p.OnClose(f) }

func drain(w *partition.Worker[*counters], j journal.Writer) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	e := journal.Event{Kind: journal.Drained}
	if err := w.Drain(ctx); err != nil {
		e.Err = err.Error()
	}
	j.Add(e)
	log.Printf("stats: %+v", w.Stats())
}
