//! Changes to networks, and to the objects on top of them.

use std::collections::BTreeMap;
use std::net::IpAddr;

use berth_model::access::Right;
use berth_model::network::NetworkObjectKind;
use berth_state::network_objects::right_to_change;

use super::{Answer, Caller, Control, RequiredRight};
use crate::admit::{self, AllowAddress, CreateNetwork, NetworkObjectRequest, Target, UpdateNetwork};
use crate::error::Error;

fn required_right(kind: NetworkObjectKind, target: &Target) -> RequiredRight<'_> {
    let right = right_to_change(kind);
    if kind.is_in_project() {
        RequiredRight::InProject(right, &target.project)
    } else {
        RequiredRight::ClusterWide(right)
    }
}

impl Control {
    /// The IP addresses of the controllers, by the membership that this member knows.
    pub fn controller_ips(&self) -> Vec<IpAddr> {
        self.consensus.controller_ips()
    }

    /// Whether a controller may get this `address:port`. `field` is its name in the request.
    pub fn check_controller_address(&self, field: &str, address: &str) -> Result<(), Error> {
        admit::check_controller_address(&self.applied_state(), field, address)
    }

    pub async fn create_network(&self, caller: &Caller, request: &CreateNetwork) -> Result<Answer, Error> {
        let random = self.environment.random();
        self.propose_change(caller, RequiredRight::InProject(Right::NetworkCreate, &request.project), |view| {
            let body = admit::create_network(view, request, random)?;
            admit::keep_needed_addresses(view, &self.controller_ips(), body)
        })
        .await
    }

    /// Changes the labels and the DNS settings of a network.
    pub async fn update_network(
        &self,
        caller: &Caller,
        target: &Target,
        request: &UpdateNetwork,
    ) -> Result<Answer, Error> {
        self.propose_change(caller, RequiredRight::InProject(Right::NetworkCreate, &target.project), |view| {
            admit::update_network(view, target, request)
        })
        .await
    }

    /// Deletes a network in which no VM has a NIC.
    pub async fn delete_network(&self, caller: &Caller, target: &Target) -> Result<Answer, Error> {
        self.propose_change(caller, RequiredRight::InProject(Right::NetworkDelete, &target.project), |view| {
            admit::delete_network(view, target)
        })
        .await
    }

    pub async fn create_network_object(
        &self,
        caller: &Caller,
        target: &Target,
        labels: &BTreeMap<String, String>,
        request: &NetworkObjectRequest,
    ) -> Result<Answer, Error> {
        let (right, random) = (required_right(request.kind(), target), self.environment.random());
        self.propose_change(caller, right, |view| {
            let body = admit::create_network_object(view, target, labels, request, random)?;
            admit::keep_needed_addresses(view, &self.controller_ips(), body)
        })
        .await
    }

    pub async fn update_network_object(
        &self,
        caller: &Caller,
        target: &Target,
        request: &NetworkObjectRequest,
    ) -> Result<Answer, Error> {
        let right = required_right(request.kind(), target);
        self.propose_change(caller, right, |view| {
            let body = admit::update_network_object(view, target, request)?;
            admit::keep_needed_addresses(view, &self.controller_ips(), body)
        })
        .await
    }

    pub async fn delete_network_object(
        &self,
        caller: &Caller,
        kind: NetworkObjectKind,
        target: &Target,
    ) -> Result<Answer, Error> {
        self.propose_change(caller, required_right(kind, target), |view| {
            admit::delete_network_object(view, kind, target)
        })
        .await
    }

    pub async fn allow_address(&self, caller: &Caller, vm: &Target, request: AllowAddress) -> Result<Answer, Error> {
        let (right, random) = (RequiredRight::InProject(Right::VmUpdate, &vm.project), self.environment.random());
        self.propose_change(caller, right, |view| admit::allow_address(view, vm, request, random)).await
    }
}
