// Package wakeup tells a goroutine that it has work. The goroutine receives from a channel with a capacity of one, and
// then looks at the state that it shares with the senders. A wake-up carries no data, so several of them may merge into
// one.
package wakeup

// Send leaves a wake-up in the channel, unless one is already waiting there. It never blocks. On a nil channel it does
// nothing.
func Send(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
