package main

import (
	"context"
	_ "embed"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"github.com/flotilla-kv/flotilla/tests/internal/overlay"
)

// slowDiskSource is a Go file that is compiled into the node. It makes each random disk read take half a millisecond.
//
//go:embed testdata/slowdisk.go
var slowDiskSource string

// slowDiskRecords is the number of records whose total size is four times that of the caches.
const slowDiskRecords = 4 * cacheMiB << 20 / ycsbRecordBytes

// runSlowDisk measures reads of a single node on a simulated slow disk. It compiles the delay into the node, because a
// FUSE file system that adds the delay would take more CPU than the node.
func runSlowDisk(ctx context.Context, args []string) error {
	flags := flag.NewFlagSet("slow-disk", flag.ContinueOnError)
	source := flags.String("source", "../..", "the checkout to measure")
	beforeSource := flags.String("before-source", "", "an earlier checkout to measure too")
	if err := flags.Parse(args); err != nil {
		return err
	}
	dir, err := os.MkdirTemp("", "peers")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	binary, earlierBinary := filepath.Join(dir, ourSystem), ""
	err = buildWithSlowDisk(ctx, *source, binary)
	if err == nil && *beforeSource != "" {
		earlierBinary = filepath.Join(dir, "before")
		err = buildWithSlowDisk(ctx, *beforeSource, earlierBinary)
	}
	if err != nil {
		return err
	}
	var errs []error
	for _, p := range singleNodes(binary, earlierBinary) {
		fmt.Println(p.name)
		errs = append(errs, p.withServer(ctx, func(s *singleServer) error { return s.measureRandomReads(ctx) }))
	}
	return errors.Join(errs...)
}

func buildWithSlowDisk(ctx context.Context, source, binary string) error {
	source, err := filepath.Abs(source)
	if err != nil {
		return err
	}
	overlayFile, err := overlay.Write(filepath.Dir(binary), map[string]string{filepath.Join(source, "cmd/flotilla/slowdisk.go"): slowDiskSource})
	if err != nil {
		return err
	}
	build := exec.CommandContext(ctx, "go", "build", "-overlay", overlayFile, "-o", binary, "./cmd/flotilla")
	build.Dir = source
	build.Env = append(build.Environ(), "CGO_ENABLED=0")
	if output, err := build.CombinedOutput(); err != nil {
		return fmt.Errorf("build %s: %w\n%s", source, err, output)
	}
	return nil
}

func (s *singleServer) measureRandomReads(ctx context.Context) error {
	const callers, pipelineDepth = 16, 16
	if _, err := s.load(ctx, slowDiskRecords, ycsbRecordBytes); err != nil {
		return err
	}
	s.awaitCompactions(ctx)
	readPipeline := func() error {
		pipeline := s.redis.Pipeline()
		for range pipelineDepth {
			pipeline.Get(ctx, recordKey(rand.N(slowDiskRecords)))
		}
		_, err := pipeline.Exec(ctx)
		return err
	}
	// The first reads fill the caches, and make Pebble compact the files that these reads have to search.
	if _, err := repeatCalls(ctx, callers, 10*time.Second, readPipeline); err != nil {
		return err
	}
	s.awaitCompactions(ctx)
	reads, err := repeatCalls(ctx, callers, 10*time.Second, readPipeline)
	if err == nil {
		fmt.Printf("  %.0f GET/s, %d pipelines failed\n", reads.OpsPerS*pipelineDepth, reads.Failed)
	}
	return err
}
