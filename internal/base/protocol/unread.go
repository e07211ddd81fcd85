package protocol

// UnreadTrailer is in the trailer of a Batch stream that has ended because the node had no memory for a message. The
// node has answered all requests that it has read, so the others have had no effect.
const UnreadTrailer = "flotilla-unread"
