package main

import (
	"context"
	"io"
	"net"
	"os"
	"slices"

	"github.com/flotilla-kv/flotilla/tests/peers/zones"
)

// measureStreams measures the reference for copies.
func (r *linkRun) measureStreams(ctx context.Context) error {
	if !r.has(caseShard) && !r.has(caseReplica) {
		return nil
	}
	r.network.SetShape(longLinks)
	return r.measureCopy(ctx, "a new TCP stream, "+longLinks.RoundTrip.String(), 0, 1, func() error { return r.stream(ctx, 0, 1, r.copyBytes()) })
}

// stream sends bytes over a new TCP connection between two zones, and returns when they have arrived.
func (r *linkRun) stream(ctx context.Context, from, to int, bytes int64) error {
	sender, receiver, err := r.network.Connect(ctx, from, to)
	if err != nil {
		return err
	}
	// What is left in the sender's buffer must not disturb the next measurement.
	sender.(*net.TCPConn).SetLinger(0)
	defer sender.Close()
	defer receiver.Close()
	defer context.AfterFunc(ctx, func() { receiver.Close() })()
	go func() {
		for buffer := make([]byte, streamBufferBytes); ; {
			if _, err := sender.Write(buffer); err != nil {
				return
			}
		}
	}()
	_, err = io.CopyN(io.Discard, receiver, bytes)
	return err
}

// measureEtcd measures the reference for latencies, with one member in each zone.
func (r *linkRun) measureEtcd(ctx context.Context) error {
	if !r.has(casePuts) {
		return nil
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	var clients, members []string
	for zone := range zones.Count {
		clients = append(clients, zones.Host(zone)+":2379")
		members = append(members, zones.Host(zone)+":2380")
	}
	for zone, args := range etcdMemberArgs(r.harness.TempDir(), clients, members) {
		line := append(r.network.Command(zone, self), args...)
		r.start(line[0], line[1:]...)
	}
	leader, err := r.connectToEtcd(ctx, clients)
	if err != nil {
		return err
	}
	return r.measurePuts(ctx, slices.Index(clients, leader), "small", "large")
}
