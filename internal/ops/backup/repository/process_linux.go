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

// processName names this process so that no other one ever has the same name: by the boot of its machine, the namespace of its id, its id and
// the time of its start. It returns "" if the system does not tell.
func processName() string {
	machine := machineName()
	start, _ := startOf(os.Getpid())
	if machine == "" || start == "" {
		return ""
	}
	return fmt.Sprint(machine, " ", os.Getpid(), " ", start)
}

// isGone reports whether the process of a name certainly has ended. That is only known of those that have run beside this one.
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
	now, ended := startOf(pid)
	return ended || now != "" && now != start
}

func machineName() string {
	boot, errBoot := os.ReadFile("/proc/sys/kernel/random/boot_id")
	ids, errIDs := os.Readlink("/proc/self/ns/pid")
	if errBoot != nil || errIDs != nil {
		return ""
	}
	return string(bytes.TrimSpace(boot)) + "/" + ids
}

// startOf returns when a process has started, "" if that is not known, and whether it has ended, and only its parent does not know yet.
func startOf(pid int) (start string, ended bool) {
	stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	// The name of the program stands in brackets, and may have any characters.
	fields := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))
	const stateField, startField = 0, 19
	if len(fields) <= startField {
		return "", false
	}
	return fields[startField], fields[stateField] == "Z" || fields[stateField] == "X"
}
