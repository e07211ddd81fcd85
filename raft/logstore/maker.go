package logstore

import (
	"errors"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// zeroRest is how many times as long as a step took the spare maker rests after it. The logs of a group's replicas grow
// together, so without rests all their syncs would be slow at the same moment.
const zeroRest = 8

// spareMaker creates files in its own goroutine, because filling a file with
// zeros takes time.
type spareMaker struct {
	fs     vfs.FS
	orders chan spareOrder // capacity 1
	made   chan madeSpare  // capacity 1
	urgent chan struct{}   // of the last order; nil once it is closed. Only the writer uses this field
	stop   chan struct{}
	done   chan struct{}
}

type spareOrder struct {
	name   string
	size   int64
	urgent <-chan struct{} // closed when the file is needed soon
}

type madeSpare struct {
	segment *segment
	err     error
}

func newSpareMaker(fs vfs.FS) *spareMaker {
	return &spareMaker{
		fs:     fs,
		orders: make(chan spareOrder, 1),
		made:   make(chan madeSpare, 1),
		stop:   make(chan struct{}),
		done:   make(chan struct{}),
	}
}

func (m *spareMaker) loop() {
	defer close(m.done)
	for {
		select {
		case o := <-m.orders:
			g, err := makeSegment(m.fs, o.name, o.size, func(worked time.Duration) error { return m.rest(o, worked) })
			m.made <- madeSpare{g, err}
		case <-m.stop:
			return
		}
	}
}

// rest waits between two steps. It returns ErrClosed if the file is no longer wanted.
func (m *spareMaker) rest(o spareOrder, worked time.Duration) error {
	select {
	case <-time.After(zeroRest * worked):
	case <-o.urgent:
	case <-m.stop:
	}
	select {
	case <-m.stop:
		return ErrClosed
	default:
		return nil
	}
}

// order orders a file. take must be called before the next order.
func (m *spareMaker) order(name string, size int64) {
	m.urgent = make(chan struct{})
	m.orders <- spareOrder{name, size, m.urgent}
}

// urge ends the rests for the ordered file, if there is one.
func (m *spareMaker) urge() {
	if m.urgent != nil {
		close(m.urgent)
		m.urgent = nil
	}
}

// take waits for the ordered file, or for the store's failure.
func (m *spareMaker) take(failed <-chan struct{}) (*segment, error) {
	m.urge()
	select {
	case made := <-m.made:
		return made.segment, made.err
	case <-failed:
		return nil, errStoreFailed
	}
}

// close ends the loop and closes a file that nobody has taken.
func (m *spareMaker) close() error {
	close(m.stop)
	<-m.done
	select {
	case made := <-m.made:
		if made.segment != nil {
			return made.segment.file.Close()
		}
	default:
	}
	return nil
}

var errStoreFailed = errors.New("the store has failed")
