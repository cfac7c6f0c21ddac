//! How applications reach the members.

mod addresses; // virtual addresses
mod listener; // detecting two holders of an address
mod load_balancer; // HAProxy in front of the members
mod member_list; // applications that use the members that the group lists
mod topology; // applications with host configurations
