//! A web console for idem: dead letters, effects, the outbox, and the story of each message.
