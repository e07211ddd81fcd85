package devcontrol

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/privatedir"
)

const (
	socketSuffix = ".sock"
	// pathBytesMax is the longest path that a socket can have on all systems.
	pathBytesMax = 103
)

// socketDir returns the directory for the sockets of this user.
func socketDir() string {
	name := "flotilla-control-" + strconv.Itoa(os.Geteuid())
	if namespace, err := os.Readlink("/proc/self/ns/net"); err == nil {
		name += "-" + strings.Trim(namespace, "net:[]")
	}
	dir := filepath.Join(os.TempDir(), name)
	if len(dir+"/65535"+socketSuffix) > pathBytesMax {
		return filepath.Join("/tmp", name)
	}
	return dir
}

func socketPath(basePort int) string {
	return filepath.Join(socketDir(), strconv.Itoa(basePort)+socketSuffix)
}

// Running returns the base ports of this user's running clusters, in ascending order.
func Running() ([]int, error) {
	live, _, err := listSockets()
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	return live, err
}

// listSockets returns the base ports of the sockets in the directory. Nobody listens on the stale ones.
func listSockets() (live, stale []int, err error) {
	if err := checkSocketDir(); err != nil {
		return nil, nil, err
	}
	entries, err := os.ReadDir(socketDir())
	if err != nil {
		return nil, nil, err
	}
	for _, entry := range entries {
		basePort, err := strconv.Atoi(strings.TrimSuffix(entry.Name(), socketSuffix))
		if err != nil || entry.Type() != os.ModeSocket {
			continue
		}
		conn, err := net.Dial("unix", socketPath(basePort))
		switch {
		case err == nil:
			conn.Close()
			live = append(live, basePort)
		case errors.Is(err, syscall.ECONNREFUSED):
			stale = append(stale, basePort)
		case errors.Is(err, syscall.EAGAIN): // The process is suspended, and its queue of connections is full.
			live = append(live, basePort)
		}
	}
	slices.Sort(live)
	return live, stale, nil
}

func checkSocketDir() error {
	if err := privatedir.Check(socketDir()); err != nil {
		return fmt.Errorf("%w: remove it, or set TMPDIR to another directory", err)
	}
	return nil
}
