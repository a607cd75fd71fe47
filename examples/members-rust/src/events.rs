//! The events of a club.

use leat::Leat;
use leat::typed::{DomainEvent, EventError, EventStream};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ClubEvent {
    /// A member has joined, or has a new name.
    Registered { member: u32, name: String },
    /// A member has left the club.
    Left { member: u32 },
}

impl DomainEvent for ClubEvent {
    fn tags(&self) -> Vec<String> {
        let (Self::Registered { member, .. } | Self::Left { member }) = self;
        vec![member_tag(*member)]
    }
}

pub fn member_tag(member: u32) -> String {
    format!("member:{member}")
}

/// The member that an event concerns. Unlike its data, the tags of an event outlive an erasure.
pub fn member_in(tags: &[String]) -> Option<u32> {
    tags.iter()
        .find_map(|tag| tag.strip_prefix("member:")?.parse().ok())
}

pub async fn open_club(leat: &Leat) -> Result<EventStream<ClubEvent>, EventError> {
    let club = EventStream::new(leat, "chess-club", "members")?;
    club.set_up().await?;
    Ok(club)
}
