//go:build judges

// Robustness sends etcd's robustness traffic to an empty etcd until it is
// interrupted. Then etcd's validators check the history: linearizability,
// reads of old revisions, and the guarantees of watches. The caller causes the
// faults, and ends them before it sends SIGINT.
//
//	robustness [-traffic etcd|kubernetes] HOST:PORT...
//
// If the history is invalid, it is kept in a directory that the output names.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"time"

	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
)

// linearizationTimeMax bounds the search for a linearization, which usually takes seconds. At the limit, the run fails.
const linearizationTimeMax = 3 * time.Minute

func main() {
	name := flag.String("traffic", "etcd", "etcd (puts, deletes, transactions and leases) or kubernetes")
	flag.Parse()
	kind, ok := map[string]traffic.Traffic{"etcd": traffic.EtcdPutDeleteLease, "kubernetes": traffic.Kubernetes}[*name]
	if !ok || flag.NArg() == 0 {
		fmt.Fprintln(os.Stderr, "usage: robustness [-traffic etcd|kubernetes] HOST:PORT...")
		os.Exit(2)
	}
	interrupted, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	if err := run(kind, flag.Args(), interrupted.Done()); err != nil {
		fmt.Fprintln(os.Stderr, "robustness:", err)
		os.Exit(1)
	}
}

func run(kind traffic.Traffic, endpoints []string, stopTraffic <-chan struct{}) error {
	log := zap.NewExample(zap.IncreaseLevel(zap.ErrorLevel))
	h, err := record(log, kind, endpoints, stopTraffic)
	if err != nil {
		return err
	}
	counts := count(h.reports)
	fmt.Printf("%d revisions, %+v\n", len(h.revisions), counts)
	if err := validateHistory(log, kind, h); err != nil {
		return errors.Join(err, saveHistory(log, kind, h))
	}
	if err := checkFailures(h.reports); err != nil {
		return err
	}
	if min(counts.Writes, counts.Reads, counts.OldReads, counts.Compactions, counts.Events, counts.ProgressNotices) == 0 {
		return errors.New("the history is valid, but lacks one kind of operation")
	}
	return nil
}

// validateHistory runs all of etcd's validators.
func validateHistory(log *zap.Logger, kind traffic.Traffic, h history) error {
	persisted, err := persistedRequests(h)
	if err != nil {
		return err
	}
	start := time.Now()
	config := validate.Config{ExpectRevisionUnique: kind.ExpectUniqueRevision()}
	result := validate.ValidateAndReturnVisualize(log, config, withoutLostLeaseRequests(h.reports, persisted), persisted, linearizationTimeMax)
	if err := result.Error(); err != nil {
		return err
	}
	// A validator that was skipped reports no error.
	if result.Watch.Status != validate.Success || result.Serializable.Status != validate.Success {
		return errors.New("watches or reads of old revisions were not validated")
	}
	fmt.Printf("linearization: %s, watches: %s, old revisions: %s, in %s\n",
		result.Linearization.Status, result.Watch.Status, result.Serializable.Status, time.Since(start).Round(time.Millisecond))
	return nil
}

// checkFailures finds errors that no fault explains. The validators would miss them, because they accept any error as
// an unknown outcome.
func checkFailures(reports []report.ClientReport) error {
	for _, op := range operations(reports) {
		for _, code := range []codes.Code{codes.Unimplemented, codes.Internal, codes.InvalidArgument, codes.FailedPrecondition} {
			if strings.Contains(op.response.Error, "code = "+code.String()) {
				return fmt.Errorf("a %s request failed: %s", op.request.Type, op.response.Error)
			}
		}
	}
	return nil
}

// saveHistory saves the clients' reports in etcd's format, which report.LoadClientReports reads.
func saveHistory(log *zap.Logger, kind traffic.Traffic, h history) error {
	dir, err := os.MkdirTemp("", "flotilla-etcd-history-")
	if err != nil {
		return err
	}
	saved, err := report.NewTestReport(log, dir, nil, &report.TrafficDetail{ExpectUniqueRevision: kind.ExpectUniqueRevision()})
	if err != nil {
		return err
	}
	saved.SetClientReports(h.reports)
	fmt.Println("the history is kept in", dir)
	return saved.SaveEtcdData()
}

// counts tallies each kind of operation that the validators check.
type counts struct {
	// These fields count only the operations that got a response.
	Writes, Reads, OldReads, Compactions int
	FailedWrites, FailedReads            int
	Watches, Events, ProgressNotices     int
}

func count(reports []report.ClientReport) (c counts) {
	for _, op := range operations(reports) {
		switch {
		case op.failed() && op.request.IsRead():
			c.FailedReads++
		case op.failed():
			c.FailedWrites++
		case op.request.Type == model.Compact:
			c.Compactions++
		case op.request.Type == model.Range && op.request.Range.Revision != 0:
			c.OldReads++
		case op.request.IsRead():
			c.Reads++
		default:
			c.Writes++
		}
	}
	for _, r := range reports {
		c.Watches += len(r.Watch)
		c.Events += r.WatchEventCount()
		for _, watch := range r.Watch {
			for _, response := range watch.Responses {
				if response.IsProgressNotify {
					c.ProgressNotices++
				}
			}
		}
	}
	return c
}
