package repository

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"syscall"
)

// processName returns a unique name for this process. It consists of the machine's boot ID, the PID namespace, the PID
// and the start time. The result is "" if these are not available.
func processName() string {
	machine := machineName()
	start, _ := startOf(os.Getpid())
	if machine == "" || start == "" {
		return ""
	}
	return fmt.Sprint(machine, " ", os.Getpid(), " ", start)
}

// isGone reports whether the named process has certainly exited. This can be known only for a process with the same
// boot ID and PID namespace.
func isGone(name string) bool {
	machine, process, _ := strings.Cut(name, " ")
	id, start, _ := strings.Cut(process, " ")
	pid, err := strconv.Atoi(id)
	if err != nil || pid <= 0 || machine != machineName() {
		return false
	}
	if errors.Is(syscall.Kill(pid, 0), syscall.ESRCH) {
		return true
	}
	currentStart, isZombie := startOf(pid)
	isPIDReused := currentStart != "" && currentStart != start
	return isZombie || isPIDReused
}

func machineName() string {
	bootID, errBoot := os.ReadFile("/proc/sys/kernel/random/boot_id")
	pidNamespace, errNamespace := os.Readlink("/proc/self/ns/pid")
	if errBoot != nil || errNamespace != nil {
		return ""
	}
	return string(bytes.TrimSpace(bootID)) + "/" + pidNamespace
}

// startOf returns the start time of a process, or "" if it is unknown. isZombie is true if the process is a zombie.
func startOf(pid int) (start string, isZombie bool) {
	stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	// Skip the program name, which is in parentheses and may contain any character.
	fields := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))
	const stateField, startField = 0, 19
	if len(fields) <= startField {
		return "", false
	}
	return fields[startField], fields[stateField] == "Z" || fields[stateField] == "X"
}
