package backupcmd

import (
	"context"
	"fmt"
	"io"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
)

const (
	// stageRedrawEvery is the interval between redraws on a terminal.
	stageRedrawEvery = 200 * time.Millisecond
	// stageLogEvery is the interval between lines if the output is not a terminal.
	stageLogEvery = 10 * time.Second
	// stageWindow is the period over which the rate is averaged. The rate varies, because data that the location
	// already has is not stored again.
	stageWindow = 30 * time.Second
)

// stage shows the progress of one step of a command, with an estimate of the remaining time. On a terminal it
// redraws one line. Otherwise it prints a line every 10 seconds.
type stage struct {
	// verb begins the line, for example "copied".
	verb           string
	done, expected atomic.Int64
	// end stops the display and removes the line from the terminal.
	end func()
}

func beginStage(out io.Writer, verb string) *stage {
	s := &stage{verb: verb}
	ctx, cancel := context.WithCancel(context.Background())
	var display sync.WaitGroup
	display.Go(func() { s.run(ctx, out) })
	s.end = sync.OnceFunc(func() {
		cancel()
		display.Wait()
	})
	return s
}

// progress is a backup.Progress function. It records the numbers for the next redraw.
func (s *stage) progress(done, expected int64) {
	s.done.Store(done)
	s.expected.Store(expected)
}

func (s *stage) run(ctx context.Context, out io.Writer) {
	progressBar := cli.NewBar(out)
	defer progressBar.Clear()
	interval := stageLogEvery
	if progressBar.Out != nil {
		interval = stageRedrawEvery
	}
	ticker := time.NewTicker(interval)
	defer ticker.Stop()
	samples := rateWindow{{time.Now(), 0}}
	for {
		select {
		case <-ctx.Done():
			return
		case now := <-ticker.C:
			done, expected := s.done.Load(), s.expected.Load()
			text := s.verb + " " + samples.text(now, done, expected)
			if progressBar.Out == nil {
				fmt.Fprintln(out, text)
				continue
			}
			progressBar.Show([]string{cli.BarText(done, expected) + " " + text})
		}
	}
}

// rateWindow holds the progress samples of the last stageWindow.
type rateWindow []progressSample

type progressSample struct {
	at   time.Time
	done int64
}

// text adds a sample, and describes the progress, the rate and the estimated remaining time.
func (p *rateWindow) text(now time.Time, done, expected int64) string {
	*p = append(*p, progressSample{now, done})
	for len(*p) > 2 && now.Sub((*p)[1].at) >= stageWindow {
		*p = (*p)[1:]
	}
	first := (*p)[0]
	took, newBytes := now.Sub(first.at), done-first.done
	text := bytesize.Text(done)
	if expected >= done && expected > 0 {
		text += " of about " + bytesize.Text(expected)
	}
	if took < time.Second || newBytes <= 0 {
		return text
	}
	rate := float64(newBytes) / took.Seconds()
	text += fmt.Sprintf(" at %s/s", bytesize.Text(int64(rate)))
	if expected > done {
		text += fmt.Sprintf(", %s left", remainingText(time.Duration(float64(expected-done)/rate*float64(time.Second))))
	}
	return text
}

// remainingText formats an estimate. The longer the duration, the more coarsely it is rounded.
func remainingText(d time.Duration) string {
	switch {
	case d > 100*time.Hour:
		return "days"
	case d > 10*time.Minute:
		return strings.TrimSuffix(d.Round(time.Minute).String(), "0s")
	case d > time.Minute:
		return d.Round(10 * time.Second).String()
	}
	return max(time.Second, d.Round(time.Second)).String()
}
