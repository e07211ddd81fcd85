package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"strconv"
	"syscall"
	"time"

	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// usage holds the resources that a system and its client have used so far.
type usage struct {
	// serverCPU is the CPU time of all servers.
	serverCPU time.Duration
	// clientCPU is the CPU time of this process.
	clientCPU time.Duration
	// peakBytes is the servers' peak memory since the previous sample, in bytes.
	peakBytes int64
	// readsAndWrites counts the servers' system calls that read or write a socket or a file.
	readsAndWrites int64
}

// sampleUsage takes a sample, and resets the kernel's record of peak memory. The servers may peak at different
// times, so the sum of their peaks is an upper bound.
func (p servers) sampleUsage() (usage, error) {
	s := usage{clientCPU: ownCPU()}
	for _, server := range p {
		dir := fmt.Sprintf("/proc/%d/", server.Cmd.Process.Pid)
		cpu, err := cpuOfServer(server)
		if err != nil {
			return s, err
		}
		status, err := os.ReadFile(dir + "status")
		if err != nil {
			return s, err
		}
		memory, err := peakOf(status)
		if err != nil {
			return s, err
		}
		readsAndWrites, err := sumIOCounters(server, "syscr", "syscw")
		if err != nil {
			return s, err
		}
		s.readsAndWrites += readsAndWrites
		s.serverCPU += cpu
		s.peakBytes += memory
		// See clear_refs in proc(5).
		const resetPeak = "5"
		if err := os.WriteFile(dir+"clear_refs", []byte(resetPeak), 0); err != nil {
			return s, err
		}
	}
	return s, nil
}

// awaitIdle waits up to ten seconds until the servers use at most an eighth of a core. It reports whether they are
// still busy. It does not report that a server has exited, because the next measurement then fails anyway.
func (p servers) awaitIdle(ctx context.Context) (stillBusy bool) {
	const window, windowsMax, idleDivisor = 400 * time.Millisecond, 25, 8
	for range windowsMax {
		before, _ := p.sampleUsage()
		select {
		case <-time.After(window):
		case <-ctx.Done():
			return false
		}
		if after, err := p.sampleUsage(); err != nil || after.serverCPU-before.serverCPU <= window/idleDivisor {
			return false
		}
	}
	return true
}

// tick is the unit of times in /proc/PID/stat. It is 10 ms on every Linux that Go supports, regardless of the
// kernel's internal tick.
const tick = 10 * time.Millisecond

func cpuOfServer(server *processes.Process) (time.Duration, error) {
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", server.Cmd.Process.Pid))
	if err != nil {
		return 0, fmt.Errorf("a server has ended: %w", err)
	}
	return cpuOf(stat)
}

// cpuOf returns the sum of user and system time from the text of /proc/PID/stat. It includes children that have ended,
// because Redis forks to send its data.
func cpuOf(stat []byte) (time.Duration, error) {
	// Skip the program's name in parentheses, which may contain any character.
	fields := bytes.Fields(stat[bytes.LastIndexByte(stat, ')')+1:])
	if len(fields) < 15 {
		return 0, fmt.Errorf("/proc/PID/stat says %q", stat)
	}
	var sum time.Duration
	// These are the fields utime, stime, cutime and cstime of proc(5).
	for _, field := range fields[11:15] {
		ticks, err := strconv.ParseInt(string(field), 10, 64)
		if err != nil {
			return 0, err
		}
		sum += time.Duration(ticks) * tick
	}
	return sum, nil
}

// peakOf returns the peak resident memory from the text of /proc/PID/status.
func peakOf(status []byte) (int64, error) {
	_, rest, found := bytes.Cut(status, []byte("VmHWM:"))
	var kilobytes int64
	if _, err := fmt.Sscanf(string(rest), "%d kB", &kilobytes); !found || err != nil {
		return 0, fmt.Errorf("/proc/PID/status says no VmHWM: %v", err)
	}
	return kilobytes * 1024, nil
}

// sumIOCounters returns the sum of some counters in a server's /proc/PID/io.
func sumIOCounters(server *processes.Process, names ...string) (sum int64, _ error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/io", server.Cmd.Process.Pid))
	if err != nil {
		return 0, err
	}
	for _, name := range names {
		_, rest, _ := bytes.Cut(text, []byte(name+":"))
		var count int64
		if _, err := fmt.Sscan(string(rest), &count); err != nil {
			return 0, fmt.Errorf("/proc/PID/io says no %s: %w", name, err)
		}
		sum += count
	}
	return sum, nil
}

// ownCPU returns the CPU time of this process.
func ownCPU() time.Duration {
	var r syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &r); err != nil {
		// Getrusage fails only if an argument is invalid.
		panic(err)
	}
	return time.Duration(r.Utime.Nano() + r.Stime.Nano())
}

// recordUsage records the resources that were used between two samples.
func (n *numbers) recordUsage(before, after usage, elapsed time.Duration) {
	perOpAndPercent := func(cpu time.Duration) (us, percent float64) {
		return float64(cpu.Microseconds()) / float64(n.Ops), 100 * cpu.Seconds() / elapsed.Seconds()
	}
	n.ServerCPUus, n.ServerCPUPercent = perOpAndPercent(after.serverCPU - before.serverCPU)
	n.ClientCPUus, n.ClientCPUPercent = perOpAndPercent(after.clientCPU - before.clientCPU)
	n.ServerMemoryMB = float64(after.peakBytes) / 1e6
}
