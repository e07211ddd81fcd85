//go:build !present

package main

import (
	"context"
	"log"

	"github.com/flotilla-kv/flotilla/client/partition"
	"github.com/flotilla-kv/flotilla/tests/internal/partitioned/journal"
)

func withLimit(o partition.Options) partition.Options {
	if *maxPartitions != 0 {
		log.Fatal("this release has no limit of partitions")
	}
	return o
}

func isReady(*partition.Worker[*counters]) bool { return true }

func onClose(*partition.Partition, func(context.Context) error) {
	log.Fatal("this release has no OnClose")
}

func drain(*partition.Worker[*counters], journal.Writer) {}
