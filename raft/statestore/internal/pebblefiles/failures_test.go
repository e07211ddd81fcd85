package pebblefiles

import (
	"log/slog"
	"syscall"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/storage/disk"
)

func TestAFullTableDoesNotStopTheStore(t *testing.T) {
	stop := disk.NewStop(slog.New(slog.DiscardHandler), func(error) {})
	stoppingListener(stop).BackgroundError(&disk.FullError{Err: syscall.ENOSPC})
	if err := stop.Err(); err != nil {
		t.Errorf("the store has stopped: %v", err)
	}
	select {
	case <-stop.Full():
	default:
		t.Error("Full was not signaled")
	}
	go stoppingListener(stop).BackgroundError(syscall.ENOSPC) // This simulates a failed sync. The call never returns.
	<-stop.Failed()
}
