package main

import (
	"bytes"
	"os"
	"runtime"
	"strings"
)

// host describes the hardware and software that the results depend on. It does
// not identify the machine.
type host struct {
	CPU    string `json:"cpu"`
	Cores  int    `json:"cores"`
	Kernel string `json:"kernel"`
	Go     string `json:"go"`
	// GOMAXPROCS applies to the client, and to servers that do not set their own
	// value.
	GOMAXPROCS int `json:"gomaxprocs"`
}

func thisHost() host {
	cpus, _ := os.ReadFile("/proc/cpuinfo")
	kernel, _ := os.ReadFile("/proc/sys/kernel/osrelease")
	return host{
		CPU:        cpuModel(cpus),
		Cores:      runtime.NumCPU(),
		Kernel:     strings.TrimSpace(string(kernel)),
		Go:         runtime.Version(),
		GOMAXPROCS: runtime.GOMAXPROCS(0),
	}
}

// cpuModel returns the first model name in the text of /proc/cpuinfo.
func cpuModel(cpus []byte) string {
	for line := range bytes.Lines(cpus) {
		if name, value, ok := bytes.Cut(line, []byte(":")); ok && string(bytes.TrimSpace(name)) == "model name" {
			return string(bytes.TrimSpace(value))
		}
	}
	return "unknown"
}
