package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"
)

const (
	largeValueBytes = 100_000
	// scannedRecords is the number of small records for the scans and for FLUSHALL.
	scannedRecords = 480_000
	scanCallers    = 4
	shortScanKeys  = 50
)

// runStorage measures what large values, short scans and FLUSHALL cost a single node.
func runStorage(ctx context.Context, args []string) error {
	flags := flag.NewFlagSet("storage", flag.ContinueOnError)
	binary := flags.String("flotilla", "../../bin/flotilla", "the binary to measure")
	earlierBinary := flags.String("before", "", "an earlier binary to measure too")
	gigabytes := flags.Float64("gb", 11, "the size of all large values, or 0 to leave them out")
	if err := flags.Parse(args); err != nil {
		return err
	}
	var errs []error
	for _, p := range singleNodes(*binary, *earlierBinary) {
		fmt.Println(p.name)
		if records := int(*gigabytes * 1e9 / largeValueBytes); records > 0 {
			errs = append(errs, p.withServer(ctx, func(s *singleServer) error { return s.measureLargeValues(ctx, records) }))
		}
		errs = append(errs, p.withServer(ctx, func(s *singleServer) error {
			if _, err := s.load(ctx, scannedRecords, ycsbRecordBytes); err != nil {
				return err
			}
			return errors.Join(s.measureScanBytes(ctx), s.measureReadsBesideScans(ctx), s.measureFlush(ctx))
		}))
	}
	return errors.Join(errs...)
}

func (s *singleServer) measureLargeValues(ctx context.Context, records int) error {
	var took time.Duration
	bytesWritten, err := s.countIO("wchar", func() (err error) {
		took, err = s.load(ctx, records, largeValueBytes)
		return err
	})
	if err == nil {
		loadedBytes := float64(records) * largeValueBytes
		fmt.Printf("  large values: %.0f MB/s, %.1f bytes written for each byte\n", loadedBytes/1e6/took.Seconds(), bytesWritten/loadedBytes)
	}
	return err
}

// measureScanBytes measures how many bytes the node sends for a short scan. It runs "flotilla scan" from the same build
// as the node, because the client decides how much a scan fetches.
func (s *singleServer) measureScanBytes(ctx context.Context) error {
	s.awaitCompactions(ctx)
	bytesSent, err := s.countIO("wchar", func() error {
		if _, stderr, code := s.nodes.Run("scan", "--limit", fmt.Sprint(shortScanKeys), "--server", s.nodes.GRPC(0)); code != 0 {
			return errors.New(stderr)
		}
		return nil
	})
	if err == nil {
		fmt.Printf("  a short scan: %.0f bytes fetched for each byte shown\n", bytesSent/shortScanKeys/ycsbRecordBytes)
	}
	return err
}

func (s *singleServer) measureReadsBesideScans(ctx context.Context) error {
	const duration = 10 * time.Second
	randomKey := func() string { return recordKey(rand.N(scannedRecords)) }
	var scans numbers
	var scanErr error
	var scanning sync.WaitGroup
	scanning.Go(func() {
		scans, scanErr = repeatCalls(ctx, scanCallers, duration, func() error { return s.scan(ctx, randomKey(), shortScanKeys) })
	})
	reads, err := repeatCalls(ctx, 1 /* callerCount */, duration, func() error { return s.read(ctx, randomKey()) })
	scanning.Wait()
	fmt.Printf("  GET beside %.0f scans/s: p99 %.0f ms, %d calls failed\n", scans.OpsPerS, reads.P99ms, scans.Failed+reads.Failed)
	return errors.Join(err, scanErr)
}

// measureFlush measures how much of the data FLUSHALL reads. It restarts the node first, so that its caches hide no reads.
func (s *singleServer) measureFlush(ctx context.Context) error {
	s.nodes.Stop(0)
	s.nodes.Start(0)
	s.nodes.Settle()
	s.servers = servers{s.nodes.Process(0)}
	s.awaitCompactions(ctx)
	bytesRead, err := s.countIO("rchar", func() error { return s.redis.FlushAll(ctx).Err() })
	if err == nil {
		fmt.Printf("  FLUSHALL: reads %.0f %% of the data\n", 100*bytesRead/scannedRecords/ycsbRecordBytes)
	}
	return err
}

// awaitCompactions waits up to a minute until the server is idle.
func (s *singleServer) awaitCompactions(ctx context.Context) {
	for range 6 {
		if !s.servers.awaitIdle(ctx) {
			return
		}
	}
}

// countIO returns how much a counter in the server's /proc/PID/io grows during f. The counters rchar and wchar
// include both files and sockets.
func (s *singleServer) countIO(counter string, f func() error) (float64, error) {
	before, err := sumIOCounters(s.servers[0], counter)
	if err != nil {
		return 0, err
	}
	if err := f(); err != nil {
		return 0, err
	}
	after, err := sumIOCounters(s.servers[0], counter)
	return float64(after - before), err
}
